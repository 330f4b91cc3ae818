//! Sends one message to one target.

mod http;
mod mail;

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::alerts::{Alert, State, TargetStatus};
use corten_base::Timestamp;
use futures::future::{BoxFuture, join_all, select_ok};

use crate::Settings;
use crate::message::{Message, one_line};
use crate::target::{Kind, Target};

/// The interval of heartbeats, and of repetitions for Alertmanager.
pub(crate) const REPEAT_INTERVAL: Duration = Duration::from_mins(1);
const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_ERROR_BYTES: usize = 400;
/// How long Alertmanager shows a test.
const TEST_DURATION: Duration = Duration::from_mins(2);

/// A failed delivery. Its text may contain credentials.
#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error("no response within {} s", TIMEOUT.as_secs())]
    Timeout,
    #[error("{}", corten_http::describe(.0))]
    Http(reqwest::Error),
    #[error("it responded with {0}")]
    Status(reqwest::StatusCode),
    #[error("it refused the message: {0}")]
    Refused(String),
    #[error(transparent)]
    Smtp(#[from] lettre::transport::smtp::Error),
    #[error(transparent)]
    Mail(#[from] lettre::error::Error),
    #[error(transparent)]
    Authorities(#[from] corten_http::NoCertificates),
}

/// Sends messages. It keeps no connection open.
#[derive(Clone)]
pub struct Courier(pub(crate) Arc<Settings>);

impl Courier {
    /// Uses these targets.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self(Arc::new(settings))
    }

    /// Sends a test message to all targets, and a heartbeat.
    pub async fn test(&self, user: &str, now: Timestamp) -> Vec<TargetStatus> {
        let alert = |target: &Target| Alert {
            id: crate::id::short_hash(&now.to_string()),
            state: State::Firing,
            cause: "Test".to_owned(),
            severity: "warning".to_owned(),
            object: corten_why::Ref::cluster().to_string(),
            summary: format!("This is a test by {}.", one_line(user, 200)),
            next_step: "None: this target works.".to_owned(),
            since: now,
            until: (target.kind == Kind::Alertmanager).then(|| now + TEST_DURATION),
            ..Alert::default()
        };
        let targets = self.0.targets.iter().enumerate();
        join_all(targets.map(|(index, target)| self.send(index, vec![alert(target)], now))).await
    }

    /// Whether any target, or its proxy, accepts a connection.
    pub async fn is_online(&self) -> bool {
        let proxies = corten_http::Proxies::environment();
        let connect = |target: &Target| {
            let (url, default_port) = match &target.kind {
                Kind::Mail(mail) => (&target.url, mail.encryption.default_port()),
                _ => (proxies.for_url(&target.url).unwrap_or(&target.url), 80),
            };
            let address = format!(
                "{}:{}",
                url.host_str().unwrap_or_default(),
                url.port_or_known_default().unwrap_or(default_port)
            );
            Box::pin(tokio::net::TcpStream::connect(address))
        };
        let attempts: Vec<_> = self.0.targets.iter().map(connect).collect();
        !attempts.is_empty() && matches!(tokio::time::timeout(TIMEOUT, select_ok(attempts)).await, Ok(Ok(_)))
    }

    /// Whether an Alertmanager has been told of an error of this node after `since`, which proves that there is a leader.
    pub async fn is_reported_down(&self, node: &str, since: Timestamp, now: Timestamp) -> bool {
        let targets = self.0.targets.iter().filter(|target| target.kind == Kind::Alertmanager);
        let queries =
            targets.map(|target| tokio::time::timeout(TIMEOUT / 3, http::has_alert(&self.0, target, node, since, now)));
        join_all(queries).await.iter().any(|result| matches!(result, Ok(Ok(true))))
    }

    pub(crate) fn send(&self, target: usize, alerts: Vec<Alert>, now: Timestamp) -> BoxFuture<'static, TargetStatus> {
        let settings = Arc::clone(&self.0);
        Box::pin(async move {
            let target = &settings.targets[target];
            let delivery = Box::pin(deliver(target, Message { settings: &settings, alerts: &alerts }, now));
            let result = tokio::time::timeout(TIMEOUT, delivery).await.unwrap_or(Err(SendError::Timeout));
            let error = result.err().map(|error| one_line(&target.redact(&error.to_string()), MAX_ERROR_BYTES));
            TargetStatus { name: target.name.clone(), error }
        })
    }
}

async fn deliver(target: &Target, message: Message<'_>, now: Timestamp) -> Result<(), SendError> {
    let body = match &target.kind {
        Kind::Mail(envelope) => return Box::pin(mail::send(target, envelope, &message, now)).await,
        Kind::DingTalk { secret } => return http::dingtalk(target, secret.as_deref(), &message, now).await,
        Kind::Webhook => Some(message.webhook()),
        Kind::Alertmanager => Some(message.alertmanager(now)),
        Kind::Slack => Some(message.slack()),
        Kind::Ntfy { topic } => Some(message.ntfy(topic)),
        Kind::Heartbeat => None,
    };
    http::request(message.settings, target, &[], body).await.map(drop)
}
