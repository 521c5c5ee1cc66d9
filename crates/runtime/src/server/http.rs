//! The HTTP servers of a replica, as its config file describes them. The crate's `http/` folder implements
//! them.

use crate::{
    http::{Api, Listening, Settings, pages},
    quic::InProcess,
    server::ServerOptions,
    telemetry::pages::Pages,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    protocol::ServiceVTable,
    replica::Subscriptions,
};
use std::{
    io,
    sync::{Arc, atomic::AtomicBool},
};
use tracing::info;

/// The HTTP API and the monitoring pages. Their ports close when this value is dropped.
pub(super) struct HttpServers {
    service: &'static ServiceVTable,
    pages: Pages,
    replica: InProcess,
    /// Whether other accounts of this machine get no data from the API without a token.
    is_private: bool,
    /// The API, created on first use. Its port and all routers share this instance, with its sessions and
    /// limits.
    api: Option<Api>,
    _monitoring_port: Option<Listening>,
    api_port: Option<Listening>,
}

impl HttpServers {
    /// Serves the monitoring pages, if the replica has an address for them.
    pub fn start(
        service: &'static ServiceVTable,
        replica: &ReplicaConfig,
        pages: Pages,
        in_process: InProcess,
        options: &ServerOptions,
    ) -> io::Result<Self> {
        let mut monitoring_port = None;
        if let Some(at) = replica.http_address() {
            let server = pages::serve_monitoring(pages.clone(), at, options.is_state_private)
                .map_err(|error| setting_error(&format!("replica.http_listen: {at}"), &error))?;
            info!(
                "the health pages are at http://{}/metrics, /healthz and /readyz",
                server.address()
            );
            monitoring_port = Some(server);
        }

        Ok(Self {
            service,
            pages,
            replica: in_process,
            is_private: options.is_api_private,
            api: None,
            _monitoring_port: monitoring_port,
            api_port: None,
        })
    }

    /// Serves the API, if the replica has an address for it.
    pub fn start_api(
        &mut self,
        config: &Config,
        subscriptions: &Subscriptions,
        reload: &Arc<AtomicBool>,
    ) -> io::Result<()> {
        let Some(replica) = &config.replica else { return Ok(()) };
        let Some(at) = replica.api_address() else { return Ok(()) };
        let api = self.api(config, subscriptions, reload)?;
        let failed = |error| setting_error("replica.api", &error);

        // A joining replica must not receive updates from applications yet. It still checks the address
        // now, so that it does not become a voter and then fail to start.
        let is_joining = replica.join.is_some() && replica.follow.is_some();
        if is_joining {
            return api.check_address(at).map_err(failed);
        }

        let server = api.listen(at).map_err(failed)?;
        self.api_port = Some(server);
        Ok(())
    }

    /// Returns the API, and creates it on the first call.
    pub fn api(
        &mut self,
        config: &Config,
        subscriptions: &Subscriptions,
        reload: &Arc<AtomicBool>,
    ) -> io::Result<&Api> {
        if let Some(ref api) = self.api {
            return Ok(api);
        }

        let replica = config.replica.as_ref().expect("a server has the settings of a replica");
        let settings = Settings {
            tokens: replica.api_tokens.clone(),
            certificate: replica.api_certificate.clone(),
            private_key: replica.api_private_key.clone(),
            origins: replica.api_origins.clone(),
            is_private: self.is_private,
            reload: Arc::clone(reload),
            pages: Some(self.pages.clone()),
        };
        let replica = (self.replica.clone(), subscriptions.clone());
        let api = Api::new(self.service, config.clone(), &settings, Some(replica))
            .map_err(|error| setting_error("replica.api", &error))?;

        Ok(self.api.insert(api))
    }

    /// Closes the API's port. Returns whether the requests in progress have finished or timed out.
    pub fn drain(&mut self) -> bool {
        self.api_port.as_mut().is_none_or(Listening::drain)
    }

    pub fn monitoring_router(&self) -> axum::Router {
        pages::monitoring_router(&self.pages)
    }

    /// Lets `/readyz` fail while this key ring cannot be reloaded.
    pub fn report_on(&self, keys: crate::tls::KeyFile) {
        self.pages.health.keys.get_or_init(|| keys);
    }

    /// Returns the flag that the API sets to forward a reload request. The transport must watch this one,
    /// because the API clears the original flag.
    pub fn reloaded(&self) -> Option<Arc<AtomicBool>> {
        self.api.as_ref().map(Api::reloaded)
    }
}

impl Drop for HttpServers {
    fn drop(&mut self) {
        if let Some(api) = &self.api {
            api.close();
        }
    }
}

/// Prefixes an error's message with the setting that caused it.
fn setting_error(key: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{key}: {error}"))
}
