//! Sends a notification through a channel, within the limits of its receiver. No error contains a secret of the channel.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderMap;
use http::header::RETRY_AFTER;
use oteld_api::notifications::{Channel, Email};
use oteld_env::Env;
use oteld_rules::notification::Recipient;
use oteld_types::policy::Secret;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Url};
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use thiserror::Error;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use super::body_template::{self, TemplateError};
use super::render::Notification;
use super::{chat, mail, pagerduty, simulated};
use crate::config::{ConfigError, RulesConfig};
use crate::tls::{error_chain, read_certificates};

/// The number of recipients of one destination that are served at a time. Exchange Online refuses a fourth connection.
pub(super) const CONNECTIONS_MAX: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A mistaken `Retry-After` must not stop the messages for longer.
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);
const REPLY_CHARACTERS_MAX: usize = 300;
/// Shorter parts of a URL are not hidden in a reply. They are no secrets, and would match ordinary words.
const SECRET_PART_BYTES_MIN: usize = 8;
/// The same for the strings of a body template, which include its field names.
const TOKEN_BYTES_MIN: usize = 16;

/// The metadata services of clouds whose addresses are not link-local: those of Alibaba Cloud, and of AWS for IPv6.
const METADATA_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
];

/// The reason why a channel is invalid, or did not accept a message.
#[derive(Debug, Error)]
pub(crate) enum DeliveryError {
    #[error("the URL must start with http:// or https://")]
    Url,
    #[error("the bearer token must not contain line breaks or other control characters")]
    Token,
    #[error("invalid email address {0:?}")]
    Mailbox(String),
    #[error("an email needs an SMTP server and at least one recipient")]
    IncompleteEmail,
    #[error("a username and a password must be given together")]
    IncompleteCredentials,
    #[error("the password would be sent unencrypted; use starttls or tls")]
    UnencryptedPassword,
    #[error("{0} is a link-local or cloud metadata address; `rules.allow_link_local` permits it")]
    LinkLocal(IpAddr),
    #[error("cannot resolve {host}: {cause}")]
    Resolve { host: String, cause: std::io::Error },
    #[error("the routing key must not be empty")]
    RoutingKey,
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error("no answer within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The receiver wants no further attempt for `retry_after`, which can be zero.
    #[error("{cause}")]
    Failed { cause: String, retry_after: Duration },
}

impl DeliveryError {
    pub(super) fn failed(cause: String) -> Self {
        DeliveryError::Failed { cause, retry_after: Duration::ZERO }
    }

    pub(super) fn of(error: impl std::error::Error) -> Self {
        DeliveryError::failed(error_chain(&error))
    }

    pub(super) fn retry_after(&self) -> Duration {
        if let DeliveryError::Failed { retry_after, .. } = self { *retry_after } else { Duration::ZERO }
    }
}

/// Fails if `attempt` takes longer than `limit`.
pub(super) async fn within<T>(
    limit: Duration,
    attempt: impl Future<Output = Result<T, DeliveryError>>,
) -> Result<T, DeliveryError> {
    timeout(limit, attempt).await.unwrap_or(Err(DeliveryError::Timeout(limit)))
}

/// Checks the addresses that are connected to, because a name can change its addresses at any time.
#[derive(Clone, Copy)]
pub(super) struct AddressFilter {
    allows_link_local: bool,
}

impl AddressFilter {
    fn check(self, address: IpAddr) -> Result<(), DeliveryError> {
        let address = address.to_canonical();
        let is_link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        let is_refused = !self.allows_link_local && (is_link_local || METADATA_ADDRESSES.contains(&address));
        if is_refused { Err(DeliveryError::LinkLocal(address)) } else { Ok(()) }
    }

    /// Checks a host if it is an IP address.
    fn check_literal(self, host: &str) -> Result<(), DeliveryError> {
        host.trim_matches(['[', ']']).parse().map_or(Ok(()), |address| self.check(address))
    }

    pub(super) async fn lookup(self, host: &str) -> Result<Vec<SocketAddr>, DeliveryError> {
        let found = tokio::net::lookup_host((host, 0)).await;
        let addresses =
            Vec::from_iter(found.map_err(|cause| DeliveryError::Resolve { host: host.to_owned(), cause })?);
        addresses.iter().try_for_each(|address| self.check(address.ip()))?;
        Ok(addresses)
    }
}

impl Resolve for AddressFilter {
    fn resolve(&self, name: Name) -> Resolving {
        let filter = *self;
        Box::pin(async move { Ok(Box::new(filter.lookup(name.as_str()).await?.into_iter()) as Addrs) })
    }
}

/// The clients with which a front reaches the destinations.
pub(crate) struct Transport {
    pub(super) env: Env,
    pub(super) filter: AddressFilter,
    /// Trusted in addition to the system's authorities.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    /// Created on first use, because it reads the system's authorities.
    http: OnceCell<Client>,
}

impl Transport {
    pub(in crate::alerting::ruler) fn new(env: &Env, config: &RulesConfig) -> Result<Self, ConfigError> {
        Ok(Transport {
            env: env.clone(),
            filter: AddressFilter { allows_link_local: config.allow_link_local },
            authorities: read_certificates(env, "rules.destination_ca_file", &config.destination_ca_file)?,
            http: OnceCell::new(),
        })
    }

    /// Finds the mistakes in a channel that show without connecting to it.
    pub(crate) fn check(&self, channel: &Channel) -> Result<(), DeliveryError> {
        match channel {
            Channel::Email(email) => {
                return mail::check(email).and_then(|()| self.filter.check_literal(&email.host));
            }
            Channel::Webhook { bearer_token, body_template, .. } => {
                if bearer_token.as_ref().is_some_and(|token| token.expose().contains(char::is_control)) {
                    return Err(DeliveryError::Token);
                }
                body_template.iter().try_for_each(|template| body_template::check(template.expose()))?;
            }
            Channel::PagerDuty { routing_key, .. } if routing_key.expose().trim().is_empty() => {
                return Err(DeliveryError::RoutingKey);
            }
            Channel::Slack { .. } | Channel::Teams { .. } | Channel::PagerDuty { .. } => {}
        }
        self.filter.check_literal(parse_url(channel)?.host_str().unwrap_or(""))
    }

    pub(super) async fn send(
        &self,
        channel: &Channel,
        recipient: &Recipient,
        notification: &Notification,
    ) -> Result<(), DeliveryError> {
        let mut outcome = Box::pin(self.attempt(channel, recipient, notification)).await;
        if let Err(DeliveryError::Failed { cause, .. }) = &mut outcome {
            *cause = without_secrets(std::mem::take(cause), channel);
        }
        outcome
    }

    async fn attempt(
        &self,
        channel: &Channel,
        recipient: &Recipient,
        notification: &Notification,
    ) -> Result<(), DeliveryError> {
        // The destination may come from a backup, or from a front with another configuration.
        self.check(channel)?;
        let bodies = match channel {
            Channel::Email(email) => {
                let address = recipient.address.as_deref().unwrap_or_default();
                return self.mail(email, address, notification).await;
            }
            Channel::Webhook { body_template: None, .. } => vec![notification.webhook()],
            Channel::Webhook { body_template: Some(template), .. } => {
                vec![body_template::render(template.expose(), notification, self.env.clock.now_unix_nanos())?]
            }
            Channel::Slack { .. } => vec![chat::slack(notification)],
            Channel::Teams { .. } => vec![chat::teams(notification)],
            Channel::PagerDuty { routing_key, .. } => {
                pagerduty::events(notification, routing_key.expose().trim())
            }
        };
        for (index, body) in bodies.iter().enumerate() {
            if index > 0 {
                sleep(request_interval(channel)).await;
            }
            within(REQUEST_TIMEOUT, self.post(channel, &notification.hex_id(), body)).await?;
        }
        Ok(())
    }

    async fn post(&self, channel: &Channel, id: &str, body: &Value) -> Result<(), DeliveryError> {
        let client = self.http.get_or_try_init(|| self.http_client()).await?;
        let mut request = client.post(parse_url(channel)?).header("idempotency-key", id).json(body);
        if let Channel::Webhook { bearer_token: Some(token), .. } = channel {
            request = request.bearer_auth(token.expose());
        }
        let failed = |error: reqwest::Error| DeliveryError::of(error.without_url());
        let mut response = if self.env.net.is_simulated() {
            simulated::execute(&self.env, request.build().map_err(failed)?).await?
        } else {
            request.send().await.map_err(failed)?
        };
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let retry_after =
            retry_after(response.headers(), (self.env.clock.now_unix_nanos() / 1_000_000) as i64);
        let reply = response.chunk().await.ok().flatten().unwrap_or_default();
        let cause = format!("the receiver returned {status} {}", String::from_utf8_lossy(&reply));
        Err(DeliveryError::Failed { cause, retry_after })
    }

    async fn http_client(&self) -> Result<Client, DeliveryError> {
        let mut roots = self.env.tasks.blocking(|| rustls_native_certs::load_native_certs().certs).await;
        roots.extend(self.authorities.iter().cloned());
        Client::builder()
            .tls_certs_only(roots.iter().filter_map(|root| reqwest::Certificate::from_der(root).ok()))
            // A redirect could lead to an unencrypted URL, or to a refused address.
            .redirect(reqwest::redirect::Policy::none())
            .dns_resolver(Arc::new(self.filter))
            .user_agent(concat!("oteld/", env!("CARGO_PKG_VERSION")))
            .build()
            .map_err(DeliveryError::of)
    }
}

/// Returns the pause between two requests that keeps to the published rate limit of a receiver.
pub(super) fn request_interval(channel: &Channel) -> Duration {
    Duration::from_millis(match channel {
        Channel::Slack { .. } => 1000,
        Channel::PagerDuty { .. } => 500,
        Channel::Teams { .. } => 250,
        Channel::Webhook { .. } | Channel::Email(_) => 0,
    })
}

/// Reads the header `Retry-After`, which has seconds or a date (RFC 9110, section 10.2.3). Returns zero without one.
pub(in crate::alerting::ruler) fn retry_after(headers: &HeaderMap, now_ms: i64) -> Duration {
    let text = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let until_date = || {
        let date = chrono::DateTime::parse_from_rfc2822(text).ok()?;
        u64::try_from(date.timestamp_millis() - now_ms).ok().map(Duration::from_millis)
    };
    text.parse().ok().map(Duration::from_secs).or_else(until_date).unwrap_or_default().min(RETRY_AFTER_MAX)
}

/// Returns an empty text for an email.
fn url_of(channel: &Channel) -> &str {
    match channel {
        Channel::Webhook { url, .. } | Channel::Slack { url } | Channel::Teams { url } => url.expose(),
        Channel::PagerDuty { url, .. } => url.as_ref().map_or(pagerduty::DEFAULT_URL, Secret::expose),
        Channel::Email(_) => "",
    }
}

fn parse_url(channel: &Channel) -> Result<Url, DeliveryError> {
    Url::parse(url_of(channel))
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()))
        .ok_or(DeliveryError::Url)
}

/// Makes a server's reply safe to show. Error pages often quote the request.
fn without_secrets(mut text: String, channel: &Channel) -> String {
    let url = url_of(channel);
    let (password, template) = match channel {
        Channel::Webhook { bearer_token, body_template, .. } => {
            (bearer_token.as_ref(), body_template.as_ref())
        }
        Channel::Slack { .. } | Channel::Teams { .. } => (None, None),
        Channel::PagerDuty { routing_key, .. } => (Some(routing_key), None),
        Channel::Email(email) => (email.password.as_ref(), None),
    };
    // Some services expect their token in the body.
    let strings = template.map_or("", Secret::expose).split('"');
    let tokens = strings.filter(|part| part.len() >= TOKEN_BYTES_MIN && !part.contains([' ', '{']));
    let parts = url.split(['/', '?', '&', '=', ':', '@']).filter(|part| part.len() >= SECRET_PART_BYTES_MIN);
    let target = target_of(channel);
    // With its name, even a short parameter is no ordinary word.
    let parameters = url.split(['?', '&']).skip(1).filter(|parameter| parameter.contains('='));
    let encoded = smtp_credentials(channel);
    let secrets = encoded
        .iter()
        .map(String::as_str)
        .chain(parts.filter(|part| !target.contains(part)))
        .chain(parameters)
        .chain(tokens)
        .chain(password.map(Secret::expose));
    // The longest go first, because one can contain another.
    let mut secrets = Vec::from_iter(secrets.filter(|secret| !secret.is_empty()));
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets {
        text = text.replace(secret, "***");
    }
    String::from_iter(
        text.trim().chars().take(REPLY_CHARACTERS_MAX).map(|c| if c.is_control() { ' ' } else { c }),
    )
}

/// Returns the password as the SMTP mechanisms `PLAIN` and `LOGIN` send it.
fn smtp_credentials(channel: &Channel) -> Vec<String> {
    let Channel::Email(Email { username: Some(username), password: Some(password), .. }) = channel else {
        return Vec::new();
    };
    let password = password.expose();
    vec![BASE64_STANDARD.encode(format!("\0{username}\0{password}")), BASE64_STANDARD.encode(password)]
}

pub(crate) fn kind_of(channel: &Channel) -> &'static str {
    match channel {
        Channel::Webhook { .. } => "webhook",
        Channel::Slack { .. } => "slack",
        Channel::Teams { .. } => "teams",
        Channel::PagerDuty { .. } => "pagerduty",
        Channel::Email(_) => "email",
    }
}

/// Describes a channel without its secrets.
pub(crate) fn target_of(channel: &Channel) -> String {
    match channel {
        Channel::Email(email) => format!("{} via {}:{}", email.to.join(", "), email.host, mail::port(email)),
        _ => parse_url(channel).map(|url| url.origin().ascii_serialization()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn channel(json: Value) -> Channel {
        serde_json::from_value(json).unwrap()
    }

    #[tokio::test]
    async fn link_local_addresses_are_refused_unless_allowed() {
        for host in ["169.254.0.1", "fe80::1", "fd00:ec2::254"] {
            let lookup = |allows_link_local| AddressFilter { allows_link_local }.lookup(host);
            assert!(matches!(lookup(false).await, Err(DeliveryError::LinkLocal(_))), "{host}");
            assert!(lookup(true).await.is_ok(), "{host}");
        }
        assert!(AddressFilter { allows_link_local: false }.lookup("10.0.0.1").await.is_ok());
    }

    #[test]
    fn each_mistake_in_a_channel_has_its_message() {
        let transport = Transport::new(&Env::real(), &RulesConfig::default()).unwrap();
        let email = |name: &str, value: Value| {
            let mut email = json!({ "type": "email", "to": ["A <a@example.org>"], "from": "b@example.org", "host": "mail", "username": "u", "password": "p" });
            email[name] = value;
            email
        };
        transport.check(&channel(email("port", json!(25)))).unwrap();
        for (json, message) in [
            (json!({ "type": "slack", "url": "hooks.example.org/a" }), "http://"),
            (json!({ "type": "webhook", "url": "http://169.254.0.1/" }), "link-local"),
            (json!({ "type": "webhook", "url": "http://[fe80::1]/" }), "link-local"),
            (json!({ "type": "webhook", "url": "http://hooks/", "bearer_token": "a\nb" }), "line breaks"),
            (
                json!({ "type": "webhook", "url": "http://hooks/", "body_template": "{{ .title }}" }),
                "must be JSON",
            ),
            (
                json!({ "type": "webhook", "url": "http://hooks/", "body_template": "[\"{{ no }}\"]" }),
                "invalid body",
            ),
            (json!({ "type": "teams", "url": "hooks.example.org/a" }), "http://"),
            (json!({ "type": "pagerduty", "routing_key": " " }), "routing key"),
            (email("host", json!("169.254.0.1")), "link-local"),
            (email("to", json!([])), "recipient"),
            (email("to", json!(["team"])), "\"team\""),
            (email("password", Value::Null), "together"),
            (email("security", json!("none")), "unencrypted"),
        ] {
            let error = transport.check(&channel(json)).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn a_reply_that_quotes_the_request_shows_no_secret() {
        let url = "https://user:password1@hooks.example.org/in/0123456789?key=abcdefghij&k=abc";
        let webhook = channel(json!({ "type": "webhook", "url": url, "bearer_token": "t0k" }));
        assert_eq!(target_of(&webhook), "https://hooks.example.org");
        assert_eq!(
            without_secrets(format!("404 {url}\nt0k"), &webhook),
            "404 https://user:***@hooks.example.org/in/***?***&*** ***"
        );
        let email = json!({ "type": "email", "to": [], "from": "", "host": "mail", "username": "u", "password": "pass" });
        assert_eq!(without_secrets("535 AHUAcGFzcw== cGFzcw==".into(), &channel(email)), "535 *** ***");
        let pager = channel(json!({ "type": "pagerduty", "routing_key": "k3y" }));
        assert_eq!(target_of(&pager), "https://events.pagerduty.com");
        assert_eq!(without_secrets("400 k3y".into(), &pager), "400 ***");
        let template = r#"{"token": "0123456789abcdef"}"#;
        let webhook = channel(json!({ "type": "webhook", "url": url, "body_template": template }));
        assert_eq!(without_secrets(template.into(), &webhook), r#"{"token": "***"}"#);
    }

    #[test]
    fn retry_after_has_seconds_or_a_date_and_a_limit() {
        for (text, seconds) in [
            ("30", 30),
            ("Thu, 01 Jan 1970 00:02:00 GMT", 60),
            ("Thu, 01 Jan 1970 00:00:00 GMT", 0),
            ("999999", 3600),
            ("soon", 0),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            assert_eq!(retry_after(&headers, 60_000).as_secs(), seconds, "{text}");
        }
    }
}
