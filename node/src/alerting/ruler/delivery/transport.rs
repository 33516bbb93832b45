//! Sends a notification over HTTP or SMTP. No error contains a secret of the channel.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use lettre::address::Envelope;
use lettre::message::header::ContentType;
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::{self, response::Category};
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use oteld_api::notifications::{Channel, Email, SmtpSecurity};
use oteld_env::Env;
use oteld_types::policy::Secret;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Url};
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use thiserror::Error;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::render::Notification;
use crate::config::{ConfigError, RulesConfig};
use crate::tls::{error_chain, read_certificates};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const REPLY_CHARACTERS_MAX: usize = 300;
/// Shorter parts of a URL are not hidden in a reply. They are no secrets, and would match ordinary words.
const SECRET_PART_BYTES_MIN: usize = 8;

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
    #[error("no answer within {} s", ATTEMPT_TIMEOUT.as_secs())]
    Timeout,
    /// Must not be retried, or the other recipients would get the message again and again.
    #[error("the message was delivered only to some recipients; {0}")]
    Partial(String),
    #[error("{0}")]
    Failed(String),
}

impl DeliveryError {
    fn of(error: impl std::error::Error) -> Self {
        DeliveryError::Failed(error_chain(&error))
    }
}

/// Checks the addresses that are connected to, because a name can change its addresses at any time.
#[derive(Clone, Copy)]
struct AddressFilter {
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

    async fn lookup(self, host: &str) -> Result<Vec<SocketAddr>, DeliveryError> {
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
    env: Env,
    filter: AddressFilter,
    /// Trusted in addition to the system's authorities.
    authorities: Vec<CertificateDer<'static>>,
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
        let email = match channel {
            Channel::Webhook { bearer_token: Some(token), .. }
                if token.expose().contains(char::is_control) =>
            {
                return Err(DeliveryError::Token);
            }
            Channel::Webhook { url, .. } | Channel::Slack { url } => {
                return self.filter.check_literal(parse_url(url)?.host_str().unwrap_or(""));
            }
            Channel::Email(email) => email,
        };
        let is_local =
            email.host == "localhost" || email.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if email.to.is_empty() || email.host.is_empty() {
            return Err(DeliveryError::IncompleteEmail);
        }
        if email.username.is_some() != email.password.is_some() {
            return Err(DeliveryError::IncompleteCredentials);
        }
        if email.password.is_some() && email.security == SmtpSecurity::None && !is_local {
            return Err(DeliveryError::UnencryptedPassword);
        }
        addressed(email).map(drop)?;
        self.filter.check_literal(&email.host)
    }

    pub(super) async fn send(
        &self,
        channel: &Channel,
        notification: &Notification,
    ) -> Result<(), DeliveryError> {
        // The destination may come from a backup, or from a front with another configuration.
        self.check(channel)?;
        let id = notification.hex_id();
        let attempt = async {
            match channel {
                Channel::Webhook { url, bearer_token } => {
                    self.post(url, bearer_token.as_ref(), &id, notification.webhook()).await
                }
                Channel::Slack { url } => self.post(url, None, &id, notification.slack()).await,
                Channel::Email(email) => Box::pin(self.mail(email, notification)).await,
            }
        };
        match timeout(ATTEMPT_TIMEOUT, attempt).await.map_err(|_| DeliveryError::Timeout)? {
            Err(DeliveryError::Failed(text)) => Err(DeliveryError::Failed(without_secrets(text, channel))),
            Err(DeliveryError::Partial(text)) => Err(DeliveryError::Partial(without_secrets(text, channel))),
            outcome => outcome,
        }
    }

    async fn post(
        &self,
        url: &Secret,
        token: Option<&Secret>,
        id: &str,
        body: Value,
    ) -> Result<(), DeliveryError> {
        let client = self.http.get_or_try_init(|| self.http_client()).await?;
        let mut request = client.post(parse_url(url)?).header("idempotency-key", id).json(&body);
        if let Some(token) = token {
            request = request.bearer_auth(token.expose());
        }
        let mut response = request.send().await.map_err(|error| DeliveryError::of(error.without_url()))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let reply = response.chunk().await.ok().flatten().unwrap_or_default();
        Err(DeliveryError::Failed(format!(
            "the receiver returned {status} {}",
            String::from_utf8_lossy(&reply)
        )))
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

    async fn mail(&self, email: &Email, notification: &Notification) -> Result<(), DeliveryError> {
        let message = addressed(email)?
            .message_id(Some(format!("<{}@oteld.invalid>", notification.hex_id())))
            .subject(notification.title())
            .header(ContentType::TEXT_PLAIN)
            .body(notification.plain_text())
            .map_err(DeliveryError::of)?;
        let tls = self.smtp_tls(email).await?;
        let mut outcome = Err(DeliveryError::Failed(format!("{} has no address", email.host)));
        for address in self.filter.lookup(&email.host).await? {
            // Despite its name, the builder is as secure as `tls`, which verifies the name of the host.
            let mut builder =
                AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(address.ip().to_string())
                    .port(smtp_port(email))
                    .timeout(Some(ATTEMPT_TIMEOUT / 3))
                    .tls(tls.clone());
            if let Some((username, password)) = email.username.clone().zip(email.password.as_ref()) {
                builder = builder.credentials(Credentials::new(username, password.expose().to_owned()));
            }
            let server = builder.build::<Tokio1Executor>();
            match server.send(message.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) if may_concern_one_recipient(&error) => return mail_each(&server, &message).await,
                // Another address of the same server would give the same answer.
                Err(error) if error.status().is_some() || error.is_tls() || error.is_client() => {
                    return Err(DeliveryError::Failed(error.to_string()));
                }
                Err(error) => outcome = Err(DeliveryError::Failed(error.to_string())),
            }
        }
        outcome
    }

    async fn smtp_tls(&self, email: &Email) -> Result<Tls, DeliveryError> {
        let mode = match email.security {
            SmtpSecurity::None => return Ok(Tls::None),
            SmtpSecurity::StartTls => Tls::Required,
            SmtpSecurity::Tls => Tls::Wrapper,
        };
        let mut builder = TlsParameters::builder(email.host.clone());
        for authority in &self.authorities {
            builder = builder
                .add_root_certificate(Certificate::from_der(authority.to_vec()).map_err(DeliveryError::of)?);
        }
        self.env.tasks.blocking(move || builder.build_rustls()).await.map(mode).map_err(DeliveryError::of)
    }
}

/// Returns whether a server has permanently refused a mailbox (RFC 5321, section 4.2.1), and not the connection or the sign-in.
fn may_concern_one_recipient(error: &smtp::Error) -> bool {
    error.is_permanent() && error.status().is_some_and(|code| code.category == Category::MailSystem)
}

/// Sends a message to each recipient separately, because the client abandons it for all if the server rejects one.
async fn mail_each(
    server: &AsyncSmtpTransport<Tokio1Executor>,
    message: &lettre::Message,
) -> Result<(), DeliveryError> {
    let recipients = message.envelope().to();
    let mut rejections = Vec::new();
    for recipient in recipients {
        let envelope = Envelope::new(message.envelope().from().cloned(), vec![recipient.clone()])
            .map_err(DeliveryError::of)?;
        match server.send_raw(&envelope, &message.formatted()).await {
            Ok(_) => {}
            Err(error) if error.is_permanent() => rejections.push(format!("{recipient}: {error}")),
            Err(error) => return Err(DeliveryError::Failed(format!("{recipient}: {error}"))),
        }
    }
    match rejections.len() {
        0 => Ok(()),
        count if count < recipients.len() => Err(DeliveryError::Partial(rejections.join("; "))),
        _ => Err(DeliveryError::Failed(rejections.join("; "))),
    }
}

fn parse_url(url: &Secret) -> Result<Url, DeliveryError> {
    Url::parse(url.expose())
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()))
        .ok_or(DeliveryError::Url)
}

fn addressed(email: &Email) -> Result<MessageBuilder, DeliveryError> {
    let mailbox = |text: &String| text.parse::<Mailbox>().map_err(|_| DeliveryError::Mailbox(text.clone()));
    let builder = lettre::Message::builder().from(mailbox(&email.from)?);
    email.to.iter().try_fold(builder, |builder, to| Ok(builder.to(mailbox(to)?)))
}

fn smtp_port(email: &Email) -> u16 {
    email.port.unwrap_or(match email.security {
        SmtpSecurity::StartTls => 587,
        SmtpSecurity::Tls => 465,
        SmtpSecurity::None => 25,
    })
}

/// Makes a server's reply safe to show. Error pages often quote the request.
fn without_secrets(mut text: String, channel: &Channel) -> String {
    let (url, password) = match channel {
        Channel::Webhook { url, bearer_token } => (url.expose(), bearer_token.as_ref()),
        Channel::Slack { url } => (url.expose(), None),
        Channel::Email(email) => ("", email.password.as_ref()),
    };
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
        .chain(password.map(Secret::expose));
    for secret in secrets.filter(|secret| !secret.is_empty()) {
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
        Channel::Email(_) => "email",
    }
}

/// Describes a channel without its secrets.
pub(crate) fn target_of(channel: &Channel) -> String {
    match channel {
        Channel::Webhook { url, .. } | Channel::Slack { url } => {
            parse_url(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default()
        }
        Channel::Email(email) => format!("{} via {}:{}", email.to.join(", "), email.host, smtp_port(email)),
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
            "404 https://user:***@hooks.example.org/in/***?key=***&*** ***"
        );
        let email = json!({ "type": "email", "to": [], "from": "", "host": "mail", "username": "u", "password": "pass" });
        assert_eq!(without_secrets("535 AHUAcGFzcw== cGFzcw==".into(), &channel(email)), "535 *** ***");
    }
}
