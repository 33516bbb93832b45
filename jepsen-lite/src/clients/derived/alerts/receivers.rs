//! A webhook server and a mail server that record the alerts in the messages that they accept, and fail on purpose.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use oteld_env::{Conn, Env};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::task::JoinSet;

use super::model::Notice;
use crate::history::evidence;
use crate::history::recorder::Recorder;

/// The machine of the clients in a simulation.
pub(super) const HOST: &str = "clients";
const WEBHOOK_PORT: u16 = 9000;
pub(super) const MAIL_PORT: u16 = 2525;

/// A webhook that accepts nothing. The others fail now and then.
pub(super) const GONE_WEBHOOK: &str = "gone";
/// An address that accepts nothing until its mailbox is emptied.
pub(super) const FULL_MAILBOX: &str = "full@example.org";

pub(super) fn webhook_url(recipient: &str) -> String {
    format!("http://{HOST}:{WEBHOOK_PORT}/{recipient}")
}

pub(super) struct Receivers {
    env: Env,
    recorder: Recorder,
    pub(super) notices: RefCell<Vec<Notice>>,
    pub(super) is_mailbox_full: Cell<bool>,
}

impl Receivers {
    pub(super) fn new(env: Env, recorder: Recorder) -> Rc<Self> {
        Rc::new(Receivers { env, recorder, notices: RefCell::default(), is_mailbox_full: Cell::new(true) })
    }

    /// Serves until it is dropped, or cannot listen.
    pub(super) async fn serve(self: &Rc<Self>) -> io::Result<()> {
        let webhooks = self.env.net.bind(&format!("0.0.0.0:{WEBHOOK_PORT}")).await?;
        let mails = self.env.net.bind(&format!("0.0.0.0:{MAIL_PORT}")).await?;
        // A session fails if its front dies.
        let mut sessions = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                accepted = webhooks.accept() => drop(sessions.spawn_local(self.clone().webhook_session(accepted?.0))),
                accepted = mails.accept() => drop(sessions.spawn_local(self.clone().mail_session(accepted?.0))),
                Some(_) = sessions.join_next() => {}
            }
        }
    }

    async fn webhook_session(self: Rc<Self>, connection: Conn) -> io::Result<()> {
        let service = service_fn(|request| self.webhook(request));
        let server = hyper::server::conn::http1::Builder::new();
        server.serve_connection(TokioIo::new(connection), service).await.map_err(io::Error::other)
    }

    /// An error closes the connection without a response.
    async fn webhook(&self, request: Request<Incoming>) -> io::Result<Response<Empty<Bytes>>> {
        let recipient = request.uri().path().trim_start_matches('/').to_owned();
        let body = request.into_body().collect().await.map_err(io::Error::other)?.to_bytes();
        let response = match self.env.random.in_range(0..12) {
            _ if recipient == GONE_WEBHOOK => Response::builder().status(404),
            0 => Response::builder().status(503),
            1 => Response::builder().status(429).header("retry-after", "2"),
            2 => return Err(io::ErrorKind::ConnectionAborted.into()),
            _ => Response::builder().status(200),
        };
        let response = response.body(Empty::new()).map_err(io::Error::other)?;
        if !response.status().is_success() {
            self.recorder.count(evidence::MESSAGES_REJECTED);
            return Ok(response);
        }
        let payload: Value = serde_json::from_slice(&body)?;
        for alert in payload["alerts"].as_array().into_iter().flatten() {
            self.record(
                &recipient,
                alert["status"] == "firing",
                serde_json::from_value(alert["labels"].clone())?,
            );
            if alert["annotations"]["oteld_late"].is_string() {
                self.recorder.count(evidence::LATE_ALERTS);
            }
        }
        Ok(response)
    }

    async fn mail_session(self: Rc<Self>, connection: Conn) -> io::Result<()> {
        let mut lines = BufReader::new(connection).lines();
        let mut recipients = Vec::new();
        let mut reply = "220 ready";
        loop {
            lines.get_mut().write_all(format!("{reply}\r\n").as_bytes()).await?;
            let Some(command) = lines.next_line().await? else { return Ok(()) };
            reply = "250 ok";
            match command.strip_prefix("RCPT TO:<").and_then(|rest| rest.strip_suffix('>')) {
                Some(FULL_MAILBOX) if self.is_mailbox_full.get() => {
                    self.recorder.count(evidence::MESSAGES_REJECTED);
                    reply = "452 the mailbox is full";
                }
                Some(address) => recipients.push(address.to_owned()),
                None if command == "DATA" => {
                    lines.get_mut().write_all(b"354 go ahead\r\n").await?;
                    let mut mail = String::new();
                    loop {
                        let line = lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
                        if line == "." {
                            break;
                        }
                        mail.extend([line.as_str(), "\n"]);
                    }
                    for recipient in std::mem::take(&mut recipients) {
                        for (is_firing, labels) in alerts_in_mail(&mail) {
                            self.record(&recipient, is_firing, labels);
                        }
                    }
                }
                None => {}
            }
        }
    }

    fn record(&self, recipient: &str, is_firing: bool, labels: BTreeMap<String, String>) {
        tracing::info!(target: "jepsen", recipient, is_firing, ?labels, "accepted an alert");
        let at_ms = self.env.clock.now_unix_nanos() / 1_000_000;
        self.notices.borrow_mut().push(Notice { recipient: recipient.to_owned(), at_ms, is_firing, labels });
    }
}

/// Returns whether each alert that an email describes is firing, and its labels. The subject has the name, and each alert a
/// paragraph that starts with its state.
fn alerts_in_mail(mail: &str) -> Vec<(bool, BTreeMap<String, String>)> {
    let (header, body) = mail.split_once("\n\n").unwrap_or_default();
    let subject = header.lines().find_map(|line| line.strip_prefix("Subject: "));
    let name = subject.and_then(|subject| subject.split(' ').nth(1)).unwrap_or_default();
    let body = if header.contains("quoted-printable") {
        body.replace("=\n", "").replace("=3D", "=")
    } else {
        body.to_owned()
    };
    let alert = |paragraph: &str| {
        let line = paragraph.lines().find(|line| line.contains("oteld_tenant="))?;
        let labels = line.split(", ").filter_map(|label| label.split_once('=')).chain([("alertname", name)]);
        Some((
            paragraph.starts_with("Fir"),
            labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ))
    };
    body.split("\n\n").filter_map(alert).collect()
}
