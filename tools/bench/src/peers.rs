//! Clients for Valkey, for etcd over gRPC, and for the HTTP API of chinwag. `main.rs` chooses their requests.

use crate::Result;
use std::sync::Arc;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, RootCertStore,
        crypto::ring,
        pki_types::{CertificateDer, pem::PemObject},
    },
};

type Stream = BufReader<Box<dyn Socket>>;

/// A TCP connection, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

/// One client, which has one request in progress.
pub enum Peer {
    Valkey(Stream),
    Http(Stream),
    #[cfg(feature = "etcd")]
    Etcd(Box<etcd_client::KvClient>),
}

impl Peer {
    /// Connects a client. Those of etcd share the connection of the `first` one, as those of chinwag do.
    pub async fn connect(system: &str, address: &str, first: Option<&Self>) -> Result<Self> {
        match (system, first) {
            ("valkey", _) => Ok(Self::Valkey(open(address).await?)),
            ("http", _) => Ok(Self::Http(open(address).await?)),
            #[cfg(feature = "etcd")]
            ("etcd", Some(Self::Etcd(first))) => Ok(Self::Etcd(first.clone())),
            #[cfg(feature = "etcd")]
            ("etcd", _) => {
                let mut client = etcd_client::Client::connect([address], None).await?.kv_client();
                // The client connects with its first request.
                client.get("first", None).await?;
                Ok(Self::Etcd(Box::new(client)))
            }
            _ => Err(format!("this build has no client for {system}").into()),
        }
    }

    /// Reads a key, or several in a pipeline of Valkey. Like chinwag, etcd does not ask a quorum.
    pub async fn get(&mut self, keys: Vec<String>) -> Result<()> {
        match self {
            Self::Valkey(stream) => {
                let commands: Vec<_> = keys.iter().map(|key| ["GET", key]).collect();
                call_valkey(stream, &commands).await
            }
            Self::Http(stream) => call_http(stream, "GET", &keys[0], "").await,
            #[cfg(feature = "etcd")]
            Self::Etcd(client) => {
                let options = etcd_client::GetOptions::new().with_serializable();
                Ok(client.get(keys[0].as_str(), Some(options)).await.map(drop)?)
            }
        }
    }

    /// Writes keys with their values. Several of them share a pipeline or a transaction.
    pub async fn put(&mut self, entries: Vec<(String, String)>) -> Result<()> {
        match self {
            Self::Valkey(stream) => {
                let commands: Vec<_> =
                    entries.iter().map(|(key, value)| ["SET", key, value]).collect();
                call_valkey(stream, &commands).await
            }
            Self::Http(stream) => call_http(stream, "PUT", &entries[0].0, &entries[0].1).await,
            #[cfg(feature = "etcd")]
            Self::Etcd(client) => {
                use etcd_client::{Txn, TxnOp};
                if let [(key, value)] = &entries[..] {
                    return Ok(client.put(key.as_str(), value.as_str(), None).await.map(drop)?);
                }
                let puts = entries.into_iter().map(|(key, value)| TxnOp::put(key, value, None));
                Ok(client.txn(Txn::new().and_then(puts.collect::<Vec<_>>())).await.map(drop)?)
            }
        }
    }
}

/// Connects to `HOST:PORT`, or with TLS to `HOST:PORT,CERTIFICATE_FILE`.
async fn open(address: &str) -> Result<Stream> {
    let (address, certificate) = address.split_once(',').unwrap_or((address, ""));
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    if certificate.is_empty() {
        return Ok(BufReader::new(Box::new(socket)));
    }

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificate)?)?;
    #[expect(deprecated, reason = "the other provider needs more tools than a compiler for C")]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(config));
    let socket = connector.connect("localhost".try_into()?, socket).await?;
    Ok(BufReader::new(Box::new(socket)))
}

async fn call_valkey<const WORDS: usize>(
    stream: &mut Stream,
    commands: &[[&str; WORDS]],
) -> Result<()> {
    let mut request = String::new();
    for words in commands {
        request += &format!("*{}\r\n", words.len());
        request.extend(words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())));
    }
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    for _ in commands {
        let line = read_line(stream).await?;
        if line.starts_with('-') {
            return Err(format!("Valkey replied {line}").into());
        }
        if let Some(Ok(bytes)) = line.strip_prefix('$').map(str::parse::<usize>) {
            stream.read_exact(&mut vec![0; bytes + 2]).await?;
        }
    }
    Ok(())
}

async fn call_http(stream: &mut Stream, method: &str, key: &str, body: &str) -> Result<()> {
    let head = format!(
        "{method} /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}",
        body.len()
    );
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    let mut line = read_line(stream).await?;
    if !line.contains(" 200") {
        return Err(format!("the server responded {line}").into());
    }
    let mut bytes = 0;
    while !line.is_empty() {
        line = read_line(stream).await?;
        if let Some(length) = line.strip_prefix("content-length: ") {
            bytes = length.parse()?;
        }
    }
    stream.read_exact(&mut vec![0; bytes]).await?;
    Ok(())
}

async fn read_line(stream: &mut Stream) -> Result<String> {
    let mut line = String::new();
    if stream.read_line(&mut line).await? == 0 {
        return Err("the server closed the connection".into());
    }
    line.truncate(line.trim_end().len());
    Ok(line)
}
