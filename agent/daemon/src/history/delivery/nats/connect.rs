//! Connects and authenticates to one of the configured NATS servers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::{self, Context};
use async_nats::{Client, ConnectError, ConnectErrorKind, ConnectOptions, Event};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use watchfire_config::{NatsConfig, NatsLogin, NatsServer};
use watchfire_probe::load_ca_certificates;
use watchfire_probe_core::stream::tls::own_client_config;

use crate::limits::DELIVERY_TIMEOUT;

/// The interval between pings to the NATS server. It is long because the connection is mostly idle,
/// and publishing detects a dead server anyway.
const PING_INTERVAL: Duration = Duration::from_secs(60);

/// An authenticated connection to a NATS server.
pub(super) struct NatsSession {
    client: Client,
    pub(super) jetstream: Context,
    server_error: Arc<Mutex<Option<String>>>,
}

impl NatsSession {
    /// Connects to one of the NATS servers in `config`. Tries each server once, starting at a
    /// random one.
    ///
    /// # Errors
    ///
    /// Fails if no server accepts the connection. The message lists each server's error in sorted
    /// order, so that it does not depend on the order of the attempts.
    pub(super) async fn open(config: &NatsConfig) -> Result<Self, String> {
        let count = config.servers.len();
        let first = getrandom::u32().unwrap_or_default() as usize % count;
        let mut errors = Vec::new();
        for server in config.servers.iter().cycle().skip(first).take(count) {
            match Self::connect_to_server(config, server).await {
                Ok(session) => return Ok(session),
                Err(error) => {
                    let (host, port) = (server.address.host(), server.address.port());
                    errors.push(format!("failed to connect to {host} port {port}: {error}"));
                }
            }
        }
        errors.sort();
        Err(errors.join("; "))
    }

    async fn connect_to_server(config: &NatsConfig, server: &NatsServer) -> Result<Self, String> {
        let base = build_connect_options(config).await?;
        let mut opened = Self::log_in(base, server, server.login.clone()).await;
        // `name@host` is a token, but it also denotes a user who has no password.
        if let (Err(error), Some(NatsLogin::Token(user))) = (&opened, &server.login)
            && error.kind() == ConnectErrorKind::AuthorizationViolation
        {
            let (user, password) = (user.clone(), String::new());
            let login = NatsLogin::Password { user, password };
            opened = Self::log_in(build_connect_options(config).await?, server, Some(login)).await;
        }
        opened.map_err(|error| error.to_string())
    }

    async fn log_in(
        options: ConnectOptions,
        server: &NatsServer,
        login: Option<NatsLogin>,
    ) -> Result<Self, ConnectError> {
        let options = match login {
            Some(NatsLogin::Token(token)) => options.token(token),
            Some(NatsLogin::Password { user, password }) => {
                options.user_and_password(user, password)
            }
            None => options,
        };
        let server_error = Arc::new(Mutex::new(None));
        let last = Arc::clone(&server_error);
        let options = options.event_callback(move |event| {
            if let Event::ServerError(error) = event {
                *last.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
            }
            async {}
        });
        let client = options.connect(&server.address).await?;
        let mut jetstream = jetstream::new(client.clone());
        jetstream.set_timeout(DELIVERY_TIMEOUT);
        Ok(Self {
            client,
            jetstream,
            server_error,
        })
    }

    pub(super) fn is_connected(&self) -> bool {
        self.client.connection_state() == State::Connected
    }

    /// Removes and returns the last `-ERR` message from the NATS server. If the client lacks the
    /// permission to publish, the publish only times out, and this message alone shows the cause.
    pub(super) fn take_server_error(&self) -> Option<String> {
        let last = self.server_error.lock();
        last.unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Builds the connection options that apply to every NATS server. Each call reads the credential
/// and certificate files again, so that renewed ones apply to the next connection.
async fn build_connect_options(config: &NatsConfig) -> Result<ConnectOptions, String> {
    let mut options = ConnectOptions::new()
        .name("watchfire")
        .connection_timeout(DELIVERY_TIMEOUT)
        .ping_interval(PING_INTERVAL)
        // The delivery loop retries. An abandoned client that reconnected later would send
        // its buffered events after newer ones.
        .max_reconnects(1);
    if let Some(file) = &config.credentials_file {
        let read = options.credentials_file(file).await;
        options = read.map_err(|error| format!("{}: {error}", file.display()))?;
    }
    if let Some(seed) = config.read_nkey()? {
        options = options.nkey(seed);
    }
    // A server can require TLS even if the configuration does not.
    options = options.tls_client_config(build_tls_config(config)?);
    options = match config.requires_tls() {
        true => options.require_tls(true),
        false => options.tls_optional(),
    };
    if config.tls_first {
        options = options.tls_first();
    }
    Ok(options)
}

fn build_tls_config(config: &NatsConfig) -> Result<ClientConfig, String> {
    let trusted = load_ca_certificates(config.ca_file.as_deref()).map_err(|it| it.to_string())?;
    let builder = own_client_config(trusted.into()).map_err(|it| it.to_string())?;
    let Some(identity) = &config.identity else {
        return Ok(builder.with_no_client_auth());
    };
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.read()?))))
}
