//! Sends a notification to one address over SMTP.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use lettre::address::Envelope;
use lettre::message::header::ContentType;
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::transport::smtp::{self, response::Category};
use oteld_api::notifications::{Email, SmtpSecurity};
use reqwest::Url;
use tokio::time::timeout;

use super::render::Notification;
use super::simulated;
use super::transport::{DeliveryError, Transport, within};

/// For each IP address of the server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// RFC 5321, section 4.5.3.2, allows five minutes for the greeting and for a command, and ten for the reply after the data. A
/// client that gives up earlier sends a message again that the server has already accepted.
const SESSION_TIMEOUT: Duration = Duration::from_mins(5);
const TRANSACTION_TIMEOUT: Duration = Duration::from_mins(15);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Servers block a client that keeps writing to a mailbox that they have permanently refused.
const REFUSAL_PAUSE: Duration = Duration::from_mins(5);

/// Finds the mistakes that show without connecting to the server.
pub(super) fn check(email: &Email) -> Result<(), DeliveryError> {
    let is_local = email.host == "localhost" || email.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if email.to.is_empty() || email.host.is_empty() {
        return Err(DeliveryError::IncompleteEmail);
    }
    if email.username.is_some() != email.password.is_some() {
        return Err(DeliveryError::IncompleteCredentials);
    }
    if email.password.is_some() && email.security == SmtpSecurity::None && !is_local {
        return Err(DeliveryError::UnencryptedPassword);
    }
    addressed(email).map(drop)
}

pub(super) fn port(email: &Email) -> u16 {
    email.port.unwrap_or(match email.security {
        SmtpSecurity::StartTls => 587,
        SmtpSecurity::Tls => 465,
        SmtpSecurity::None => 25,
    })
}

impl Transport {
    /// The header names all addresses, so that a reply can reach them, but the envelope has only `address`.
    pub(super) async fn mail(
        &self,
        email: &Email,
        address: &str,
        notification: &Notification,
    ) -> Result<(), DeliveryError> {
        let message = addressed(email)?
            .message_id(Some(format!("<{}@oteld.invalid>", notification.hex_id())))
            .subject(notification.title())
            .header(ContentType::TEXT_PLAIN)
            .body(notification.plain_text())
            .map_err(DeliveryError::of)?;
        let sender = mailbox(&email.from)?.email;
        let name = ClientId::Domain(client_name(&notification.external_url, sender.domain()));
        let envelope =
            Envelope::new(Some(sender), vec![mailbox(address)?.email]).map_err(DeliveryError::of)?;

        let mut session = within(SESSION_TIMEOUT, self.session(email, &name)).await?;
        let transaction = async { session.send(&envelope, &message.formatted()).await.map_err(refusal) };
        within(TRANSACTION_TIMEOUT, transaction).await?;
        _ = timeout(QUIT_TIMEOUT, session.abort()).await;
        Ok(())
    }

    /// Connects to the first IP address of the server that answers.
    async fn session(&self, email: &Email, name: &ClientId) -> Result<AsyncSmtpConnection, DeliveryError> {
        if self.env.net.is_simulated() {
            return simulated::session(&self.env, &format!("{}:{}", email.host, port(email)), name).await;
        }
        let tls = self.tls_parameters(email).await?;
        let mut failure = DeliveryError::failed(format!("{} has no address", email.host));
        for address in self.filter.lookup(&email.host).await? {
            match sign_in(SocketAddr::new(address.ip(), port(email)), email, name, tls.as_ref()).await {
                Ok(session) => return Ok(session),
                // Another address of the same server would give the same answer.
                Err(error) if error.status().is_some() || error.is_tls() || error.is_client() => {
                    return Err(DeliveryError::failed(error.to_string()));
                }
                Err(error) => failure = DeliveryError::failed(error.to_string()),
            }
        }
        Err(failure)
    }

    /// The parameters verify the name of the host.
    async fn tls_parameters(&self, email: &Email) -> Result<Option<TlsParameters>, DeliveryError> {
        if email.security == SmtpSecurity::None {
            return Ok(None);
        }
        let mut builder = TlsParameters::builder(email.host.clone());
        for authority in &self.authorities {
            let certificate = Certificate::from_der(authority.to_vec()).map_err(DeliveryError::of)?;
            builder = builder.add_root_certificate(certificate);
        }
        self.env.tasks.blocking(move || builder.build_rustls()).await.map(Some).map_err(DeliveryError::of)
    }
}

async fn sign_in(
    server: SocketAddr,
    email: &Email,
    name: &ClientId,
    tls: Option<&TlsParameters>,
) -> Result<AsyncSmtpConnection, smtp::Error> {
    let tls_for = |security| tls.filter(|_| email.security == security).cloned();
    let implicit_tls = tls_for(SmtpSecurity::Tls);
    let mut session =
        AsyncSmtpConnection::connect_tokio1(server, Some(CONNECT_TIMEOUT), name, implicit_tls, None).await?;
    if let Some(tls) = tls_for(SmtpSecurity::StartTls) {
        session.starttls(tls, name).await?;
    }
    if let Some((username, password)) = email.username.clone().zip(email.password.as_ref()) {
        session.auth(DEFAULT_MECHANISMS, &Credentials::new(username, password.expose().to_owned())).await?;
    }
    Ok(session)
}

fn refusal(error: smtp::Error) -> DeliveryError {
    let is_final =
        error.is_permanent() && error.status().is_some_and(|code| code.category == Category::MailSystem);
    let retry_after = if is_final { REFUSAL_PAUSE } else { Duration::ZERO };
    DeliveryError::Failed { cause: error.to_string(), retry_after }
}

/// Returns the name for `EHLO`. Relays demand a fully qualified domain, which the host name of a container is not.
fn client_name(external_url: &str, sender_domain: &str) -> String {
    let domain =
        |url: &str| Some(Url::parse(url).ok()?.domain()?.to_owned()).filter(|name| name.contains('.'));
    let name = domain(external_url).or_else(|| domain(&format!("http://{sender_domain}")));
    name.unwrap_or_else(|| "oteld.invalid".to_owned())
}

fn mailbox(text: &str) -> Result<Mailbox, DeliveryError> {
    text.parse().map_err(|_| DeliveryError::Mailbox(text.to_owned()))
}

fn addressed(email: &Email) -> Result<MessageBuilder, DeliveryError> {
    let builder = lettre::Message::builder().from(mailbox(&email.from)?);
    email.to.iter().try_fold(builder, |builder, to| Ok(builder.to(mailbox(to)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_has_a_fully_qualified_ascii_domain() {
        for (external_url, sender_domain, expected) in [
            ("https://oteld.example.org:8081/", "example.com", "oteld.example.org"),
            ("http://127.0.0.1:8081", "example.com", "example.com"),
            ("http://localhost:8081", "bücher.example", "xn--bcher-kva.example"),
            ("", "localhost", "oteld.invalid"),
        ] {
            assert_eq!(client_name(external_url, sender_domain), expected);
        }
    }
}
