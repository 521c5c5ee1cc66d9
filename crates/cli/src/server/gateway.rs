//! `chinwag gateway`: the HTTP API without a replica.

use crate::{CliError, config_with, error::exit, reload_flag, services, stop_flag};
use chinwag_node::config::Origin;
use chinwag_runtime::{
    http::{Api, Settings},
    net::STOP_POLL,
};
use clap::Args;
use std::{io::ErrorKind, net::SocketAddr, path::PathBuf, sync::atomic::Ordering, thread};

/// Options of `chinwag gateway`.
#[derive(Args)]
pub struct GatewayArgs {
    /// The config file of the cluster or of any of its replicas.
    #[arg(long, env = "CHINWAG_CONFIG", default_value = "chinwag-cluster/cluster.toml")]
    config: PathBuf,
    /// The key ring, instead of `key_file` in the config file.
    #[arg(long, env = "CHINWAG_KEYS")]
    keys: Option<PathBuf>,
    /// The address for HTTP.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8080")]
    listen: SocketAddr,
    /// The file with the clients' access tokens. Without it, only this machine can use the API.
    #[arg(long, value_name = "FILE")]
    api_tokens: Option<PathBuf>,
    /// The certificate for TLS, as PEM.
    #[arg(long, value_name = "FILE", requires = "api_private_key")]
    api_certificate: Option<PathBuf>,
    /// The private key of the certificate, as PEM.
    #[arg(long, value_name = "FILE", requires = "api_certificate")]
    api_private_key: Option<PathBuf>,
    /// Let web pages of this origin use the API, such as `https://app.example`. Can be repeated.
    #[arg(long, value_name = "ORIGIN")]
    api_origin: Vec<Origin>,
    /// The address for /metrics, which needs no access token.
    #[arg(long, value_name = "ADDRESS:PORT")]
    http: Option<SocketAddr>,
    #[command(flatten)]
    logs: crate::logs::LogArgs,
}

/// Serves until the process is asked to stop.
pub fn run(args: &GatewayArgs) -> Result<(), CliError> {
    args.logs.start()?;
    let config = config_with(&args.config, args.keys.as_ref())?;
    let service = services::select_for(&config, &args.config)?.table;
    let stop = stop_flag()?;
    let settings = Settings {
        tokens: args.api_tokens.clone(),
        certificate: args.api_certificate.clone(),
        private_key: args.api_private_key.clone(),
        origins: args.api_origin.clone(),
        is_private: false,
        reload: reload_flag()?,
        pages: None,
    };

    let failed = |option: &str, error: std::io::Error| {
        let is_misconfigured =
            matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::InvalidData);
        let code = if is_misconfigured { exit::USAGE } else { exit::FAILED };
        CliError::new(code, format!("{option}{error}"))
    };
    // These errors begin with the name of their file.
    let api = Api::new(service, config, &settings, None).map_err(|error| failed("", error))?;
    let metrics = args.http.map(|at| api.serve_metrics(at)).transpose();
    let _metrics = metrics.map_err(|error| CliError::failed(format!("--http: {error}")))?;
    let mut server = api.listen(args.listen).map_err(|error| failed("--listen: ", error))?;

    while !stop.load(Ordering::Relaxed) || !server.drain() {
        thread::sleep(STOP_POLL);
    }
    Ok(())
}
