//! Tests that credentials can be reloaded, that conditions need the right to read, and that errors reveal no
//! secrets.

use super::common::{Cluster, begin, open_to_all, read_until, send, wait_until};
use crate::{
    disk::replace_file,
    http::{Settings, Tokens, access::Rights, connections::Connections, credentials::Credentials},
    telemetry::ApiMetrics,
    tls::KeyRing,
};
use axum::http::{HeaderMap, header::AUTHORIZATION};
use chinwag_node::config::Config;
use chinwag_proto::service::{AppliedUpdate, Keys, Order, Service};
use chinwag_service::store::Store;
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fs,
    io::{BufReader, Read, Write},
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tempfile::NamedTempFile;

/// A file with tokens that may write everything, and the settings that name it.
pub struct Files {
    pub settings: Settings,
    tokens: NamedTempFile,
}

impl Files {
    /// Takes the name of each token, and the prefix that it may read.
    pub fn new(rights: &[(&str, &str)]) -> Self {
        let tokens = NamedTempFile::new().unwrap();
        let settings = Settings { tokens: Some(tokens.path().into()), ..open_to_all() };
        let files = Self { settings, tokens };
        files.write(rights);
        files
    }

    pub fn write(&self, rights: &[(&str, &str)]) {
        let entry = |(name, read): &(&str, &str)| {
            format!(
                "[[tokens]]\nname = '{name}'\ntoken = '{name:x<16}'\nread = ['{read}']\nwrite = ['']\n"
            )
        };
        fs::write(&self.tokens, rights.iter().map(entry).collect::<String>()).unwrap();
    }
}

pub fn bearer(name: &str) -> String {
    format!("Bearer {name:x<16}")
}

#[test]
fn reload_ends_the_watches_without_rights() {
    let files = Files::new(&[("gone", ""), ("narrowed", ""), ("kept", "")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let names = ["gone", "narrowed", "kept"];
    // The token `narrowed` keeps its right to the first of its keys.
    let path = |name| if name == "narrowed" { "GET watch?key=b&key=a" } else { "GET watch?key=a" };
    let mut watches = names.map(|name| begin(&cluster.urls[0], path(name), &bearer(name), ""));
    for watch in &mut watches {
        assert_ne!(read_until(watch, "started"), "");
    }
    let ask = |what, name| cluster.ask(0, what, &[("Authorization", &bearer(name))], "").status;

    files.write(&[("narrowed", "b"), ("kept", "a")]);
    files.settings.reload.store(true, Ordering::Relaxed);
    assert!((0..20_000).any(|_| ask("GET kv/a", "gone") == 401));
    ask("PUT kv/a", "kept");

    assert_eq!(
        watches.map(|mut watch| read_until(&mut watch, "changed").is_empty()),
        [true, true, false]
    );
    assert_eq!(names.map(|name| ask("GET kv/a", name)), [401, 403, 200]);
}

#[test]
fn reload_closes_idle_connections_of_revoked_tokens() {
    let files = Files::new(&[("gone", ""), ("kept", "")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let ask = |stream: &mut BufReader<TcpStream>, name| {
        let head = format!("HEAD /readyz HTTP/1.1\r\nAuthorization: {}\r\n\r\n", bearer(name));
        stream.get_mut().write_all(head.as_bytes()).unwrap();
        assert_ne!(read_until(stream, "HTTP/1.1"), "");
    };
    let [mut gone, mut kept] = ["gone", "kept"].map(|name| {
        let stream = TcpStream::connect(cluster.urls[0].split('/').nth(2).unwrap()).unwrap();
        // After 30 s, the server would close any idle connection.
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let mut stream = BufReader::new(stream);
        ask(&mut stream, name);
        stream
    });

    files.write(&[("kept", "")]);
    files.settings.reload.store(true, Ordering::Relaxed);

    gone.read_to_end(&mut Vec::new()).expect("the server closes the connection");
    ask(&mut kept, "kept");
}

fn rights(credentials: &Credentials, name: &str) -> Rights {
    let headers = HeaderMap::from_iter([(AUTHORIZATION, bearer(name).parse().unwrap())]);
    Rights::authenticate(&headers, credentials.tokens().as_deref(), &[], None).unwrap()
}

fn reload(files: &Files, credentials: &Credentials, rights: &[(&str, &str)]) {
    files.write(rights);
    files.settings.reload.store(true, Ordering::Relaxed);
    credentials.reload_if_asked(&ApiMetrics::default());
}

#[test]
fn revocation_ends_a_watch_without_keys() {
    let files = Files::new(&[("gone", ""), ("kept", "")]);
    let credentials = Credentials::read(&files.settings, None).unwrap();
    let ends = ["gone", "kept"].map(|name| credentials.revoked(rights(&credentials, name), vec![]));

    reload(&files, &credentials, &[("kept", "")]);

    assert_eq!(ends.map(|end| end.now_or_never().is_some()), [true, false]);
}

#[test]
fn connection_ends_only_with_its_last_token() {
    let files = Files::new(&[("first", ""), ("last", "")]);
    let credentials = Credentials::read(&files.settings, None).unwrap();
    let connection = Connections::new(1, 4).open([10, 0, 0, 1].into());
    let mut revoked = pin!(connection.revoked(&credentials));
    for name in ["first", "last"] {
        connection.set_rights(&rights(&credentials, name));
        assert!(revoked.as_mut().now_or_never().is_none());
    }

    let has_ended = [&[("last", "")], &[("other", "")]].map(|remaining| {
        reload(&files, &credentials, remaining);
        revoked.as_mut().now_or_never().is_some()
    });

    assert_eq!(has_ended, [false, true]);
}

#[test]
fn reload_leaves_no_old_token_valid() {
    let files = Files::new(&[("a", "")]);
    let mut cluster = Cluster::start::<Store>(1, &Settings::default());
    let gateway = cluster.add_gateway::<Store>(&files.settings);
    let ready = format!("GET {}", cluster.urls[gateway].replace("/v1", "/readyz"));
    let valid = fs::read_to_string(&files.tokens).unwrap();

    for (text, status, readiness) in
        [("# none", 401, 200), (&valid, 404, 200), ("[[tokens]", 503, 503), (&valid, 404, 200)]
    {
        fs::write(&files.tokens, text).unwrap();
        files.settings.reload.store(true, Ordering::Relaxed);

        let headers = [("Authorization", &*bearer("a"))];
        wait_until(text, || cluster.ask(gateway, "GET kv/a", &headers, "").status == status);
        wait_until(text, || send(&ready, &[], b"").status == readiness);
    }
}

#[test]
fn token_that_no_header_can_carry_is_refused() {
    for token in ["0123456789abcdef ", " 0123456789abcdef", "0123456789abcdef\u{2019}"] {
        let error = Tokens::parse(&format!("[[tokens]]\nname = 'a'\ntoken = '{token}'")).err();

        assert!(error.unwrap().starts_with("line 3: no header can carry this token"));
    }
}

/// Reads the credentials with this text as the certificate and the key.
fn read_pem(text: &str) -> Result<(), String> {
    let pem = NamedTempFile::new().unwrap();
    fs::write(&pem, text).unwrap();
    let path = Some(pem.path().to_owned());
    let settings = Settings { certificate: path.clone(), private_key: path, ..open_to_all() };
    Credentials::read(&settings, None).map(drop).map_err(|error| error.to_string())
}

#[test]
fn certificate_is_read_as_saved_or_its_mistake_is_named() {
    let [own, other] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["localhost".into()]).unwrap());
    let [certificate, key] = [own.cert.pem(), own.signing_key.serialize_pem()];

    assert_eq!(
        read_pem(&format!("\u{feff}{certificate}\u{feff}{key}").replace('\n', "\r\n")),
        Ok(())
    );
    for (text, reason) in [
        (key, "has no certificate"),
        (certificate.clone(), "has no unencrypted private key"),
        (
            certificate + &other.signing_key.serialize_pem(),
            "does not belong to the first certificate",
        ),
    ] {
        let error = read_pem(&text).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn faulty_certificate_keeps_the_old_one_but_no_old_tokens() {
    let files = Files::new(&[("a", "")]);
    let pem = NamedTempFile::new().unwrap();
    let made = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let path = Some(pem.path().to_owned());
    let settings =
        Settings { certificate: path.clone(), private_key: path, ..files.settings.clone() };
    let credentials = Credentials::read(&settings, None).unwrap();
    let (old, tls) = (rights(&credentials, "a"), credentials.tls().unwrap());

    fs::write(&pem, "damaged").unwrap();
    reload(&files, &credentials, &[("b", "")]);

    assert!(Arc::ptr_eq(tls.config(), credentials.tls().unwrap().config()));
    assert!(!credentials.tokens().unwrap().contains(&old));
}

/// Returns settings with a token file, a certificate and a private key, and a certificate's file that also
/// has the key. All are private, and in this directory.
fn with_all_files(directory: &Path) -> (Settings, PathBuf) {
    let made = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    let write = |name, text: &str| {
        let path = directory.join(name);
        replace_file(&path, text.as_bytes()).unwrap();
        path
    };

    let settings = Settings {
        tokens: Some(write("ann's tokens", "tokens = []")),
        certificate: Some(write("certificate", &made.cert.pem())),
        private_key: Some(write("private key", &made.signing_key.serialize_pem())),
        ..open_to_all()
    };
    (settings, write("both", &(made.cert.pem() + &made.signing_key.serialize_pem())))
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

#[test]
fn public_secret_is_refused_with_its_repair() {
    let directory = tempfile::tempdir().unwrap();
    let (settings, both) = with_all_files(directory.path());
    set_mode(settings.certificate.as_ref().unwrap(), 0o644);
    let combined = Settings { certificate: Some(both), ..settings.clone() };

    for (settings, secret) in [
        (&settings, &settings.tokens),
        (&settings, &settings.private_key),
        (&combined, &combined.certificate),
    ] {
        let is_accepted = [0o640, 0o660, 0o602, 0o444, 0o644].map(|mode| {
            set_mode(secret.as_ref().unwrap(), mode);
            Credentials::read(settings, None).is_ok()
        });
        assert_eq!(is_accepted, [true, true, false, false, false], "{secret:?}");

        let error = Credentials::read(settings, None).err().unwrap().to_string();
        let repair = error.split('`').nth(1).unwrap();
        std::process::Command::new("bash").args(["-c", repair]).status().unwrap();
        assert!(Credentials::read(settings, None).is_ok(), "{error}");
    }
}

#[test]
fn reload_takes_no_secret_that_has_become_public() {
    let directory = tempfile::tempdir().unwrap();
    let (settings, _) = with_all_files(directory.path());
    let credentials = Credentials::read(&settings, None).unwrap();
    let tls = credentials.tls().unwrap();

    set_mode(settings.tokens.as_ref().unwrap(), 0o644);
    set_mode(settings.private_key.as_ref().unwrap(), 0o644);
    settings.reload.store(true, Ordering::Relaxed);
    credentials.reload_if_asked(&ApiMetrics::default());

    assert!(credentials.tokens().unwrap().is_invalid());
    assert!(Arc::ptr_eq(tls.config(), credentials.tls().unwrap().config()));
}

#[test]
fn metric_names_each_unusable_file_until_it_is_repaired() {
    let directory = tempfile::tempdir().unwrap();
    let (settings, _) = with_all_files(directory.path());
    let credentials = Credentials::read(&settings, None).unwrap();
    let metrics = ApiMetrics::default();
    let failed = |path: &Option<PathBuf>, mode| {
        set_mode(path.as_ref().unwrap(), mode);
        settings.reload.store(true, Ordering::Relaxed);
        credentials.reload_if_asked(&metrics);
        let line = |file| format!("chinwag_reload_failed{{file=\"{file}\"}} 1\n");
        ["tokens", "certificate"].map(|file| metrics.text().contains(&line(file)))
    };

    assert_eq!(failed(&settings.tokens, 0o644), [true, false]);
    assert_eq!(failed(&settings.private_key, 0o644), [true, true]);
    assert_eq!(failed(&settings.tokens, 0o600), [false, true]);
}

#[test]
fn error_about_a_file_shows_no_secret() {
    const SECRET: &str = "f00dfeedf00dfeedf00dfeed";
    let file = NamedTempFile::new().unwrap();
    let errors = |path: &Path| {
        let some = || Some(path.to_owned());
        let tokens = Settings { tokens: some(), ..open_to_all() };
        let tls = Settings { certificate: some(), private_key: some(), ..open_to_all() };
        let [tokens, tls] =
            [tokens, tls].map(|settings| Credentials::read(&settings, None).err().unwrap());
        format!("{tokens} {tls} {}", KeyRing::read(path).unwrap_err())
    };
    let texts = [
        "S",
        "S = 1",
        "tokens = 'S'",
        "keys = ['S']",
        "replicas = 'S'",
        "[[tokens]]\nsecret = 'S'",
        "[[tokens]]\ntoken = S",
        "[[tokens]]\ntoken = 'S",
        "[[tokens]]\nname = 'S'\ntoken = 'shop'",
        "[[named]]\nrole = 'S'\n-----BEGIN",
        "[[keys]]\nid = 'S'",
        "S = 1\nS = 2",
        "-----BEGIN PRIVATE KEY----- S\n",
    ];

    for text in texts {
        fs::write(&file, text.replace('S', SECRET)).unwrap();
        let all = format!("{} {}", errors(file.path()), Config::read(file.path()).unwrap_err());
        assert!(
            all.contains("line ") && !all.contains("f00d") && !all.contains("102, 48"),
            "{all}"
        );
    }
    assert!(!errors(SECRET.as_ref()).contains(SECRET));
}

/// A user's service that has keys but does not implement `concerns`. Claiming a name that ends with `!` is an
/// ordered update.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Names(BTreeSet<String>);

impl Service for Names {
    const NAME: &str = "names";
    type Op = String;
    type Query = String;
    type Answer = bool;

    fn apply(&mut self, update: AppliedUpdate<'_, String>) {
        self.0.insert(update.op.clone());
    }

    fn answer(&self, name: &String) -> bool {
        self.0.contains(name)
    }

    fn order(name: &String) -> Order {
        if name.ends_with('!') { Order::Forced } else { Order::Causal }
    }

    fn keys_of_update(name: &String) -> Vec<Keys<'_>> {
        vec![Keys::One(name)]
    }

    fn keys_of_query(name: &String) -> Vec<Keys<'_>> {
        vec![Keys::One(name)]
    }
}

fn add(cluster: &Cluster, name: &str) -> u16 {
    cluster.ask(0, "POST update", &[("Authorization", &bearer("a"))], &format!("{name:?}")).status
}

#[test]
fn ordered_update_needs_the_right_to_read() {
    let files = Files::new(&[("a", "mine")]);
    let cluster = Cluster::start::<Names>(1, &files.settings);

    assert_eq!(["other", "other!", "mine!"].map(|name| add(&cluster, name)), [200, 403, 200]);
}

#[test]
fn watch_omits_updates_of_unreadable_keys() {
    let files = Files::new(&[("a", "mine")]);
    let cluster = Cluster::start::<Names>(1, &files.settings);
    let watch = |since: &str| {
        begin(&cluster.urls[0], &format!("GET watch?query=%22mine%22{since}"), &bearer("a"), "")
    };
    let cursor = read_until(&mut watch(""), "id: ").replace("id: ", "&since=");

    add(&cluster, "other");
    add(&cluster, "mine");

    let event = read_until(&mut watch(cursor.trim()), "changed");
    assert!(event.contains("mine") && !event.contains("other"), "{event}");
}
