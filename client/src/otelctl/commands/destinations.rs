//! `otelctl destinations`.

use std::path::Path;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use oteld_api::admin::ChangeResponse;
use oteld_api::notifications::{
    Channel, DeliveryOptions, DestinationStatus, Destinations, Email, SaveDestination, SmtpSecurity,
};
use oteld_client::{Client, ClientError};
use oteld_types::policy::Secret;

use crate::connection::read;
use crate::options::GlobalOptions;
use crate::output::table::{cell, table};
use crate::output::text::{printable, whole_seconds};
use crate::output::{print, warn};

#[derive(Subcommand)]
pub(crate) enum DestinationsCommand {
    /// List the destinations with their latest delivery. This is the default.
    List,
    /// Create a destination, or change the given properties of an existing one.
    #[command(after_help = "\
A URL, key, token, password or template of the form @FILE is read from that file, which keeps it out of the shell's history.

Examples:
  otelctl destinations set team --slack @slack-url.txt
  otelctl destinations set pager --pagerduty @routing-key.txt --selector 'severity=\"critical\"'
  otelctl destinations set chat --webhook @url.txt --body-template '{\"text\": \"{{ .title }}\"}'
  otelctl destinations set mail --email team@example.org --from oteld@example.org \\
      --smtp-host mail.example.org --smtp-username oteld --smtp-password @password.txt")]
    Set(Box<SetArguments>),
    /// Send a test message. Exits with 1 if the destination does not accept it.
    Test { name: String },
    /// Delete a destination. It gets no further messages, not even about the end of firing alerts.
    Delete { name: String },
}

#[derive(Args)]
pub(crate) struct SetArguments {
    name: String,
    /// Post the payload of Alertmanager's webhooks to this URL.
    #[arg(long, value_name = "URL", group = "channel", value_parser = secret)]
    webhook: Option<Secret>,
    /// Send this token with each request to the webhook.
    #[arg(long, value_name = "TOKEN", requires = "webhook", conflicts_with_all = ["slack", "teams", "pagerduty", "email"], value_parser = secret)]
    bearer_token: Option<Secret>,
    /// Post this JSON document to the webhook instead. Its strings are templates.
    #[arg(long, value_name = "JSON", requires = "webhook", conflicts_with_all = ["slack", "teams", "pagerduty", "email"], value_parser = secret)]
    body_template: Option<Secret>,
    /// Post to this incoming webhook of Slack or Mattermost.
    #[arg(long, value_name = "URL", group = "channel", value_parser = secret)]
    slack: Option<Secret>,
    /// Post to this Workflows webhook of Microsoft Teams.
    #[arg(long, value_name = "URL", group = "channel", value_parser = secret)]
    teams: Option<Secret>,
    /// Page the PagerDuty service that has this integration key of the Events API v2.
    #[arg(long, value_name = "KEY", group = "channel", value_parser = secret)]
    pagerduty: Option<Secret>,
    /// Send the events to this URL, such as that of the EU region (default: the US region).
    #[arg(long, value_name = "URL", requires = "pagerduty", conflicts_with_all = ["webhook", "slack", "teams", "email"], value_parser = secret)]
    pagerduty_url: Option<Secret>,
    /// Send an email to this address; repeatable.
    #[arg(long, value_name = "ADDRESS", group = "channel", requires_all = ["from", "smtp_host"])]
    email: Vec<String>,
    /// Send emails from this address.
    #[arg(long, value_name = "ADDRESS", requires = "email")]
    from: Option<String>,
    /// Send emails through this server.
    #[arg(long, value_name = "HOST", requires = "email")]
    smtp_host: Option<String>,
    /// Connect to this port (default: 587 for starttls, 465 for tls, 25 for none).
    #[arg(long, value_name = "PORT", requires = "email")]
    smtp_port: Option<u16>,
    /// Encrypt the connection in this way (default: starttls).
    #[arg(long, value_name = "MODE", requires = "email")]
    smtp_security: Option<Security>,
    /// Sign in to the SMTP server as this user.
    #[arg(long, value_name = "NAME", requires_all = ["email", "smtp_password"])]
    smtp_username: Option<String>,
    /// Sign in with this password.
    #[arg(long, value_name = "PASSWORD", requires = "smtp_username", value_parser = secret)]
    smtp_password: Option<Secret>,
    /// Send only the alerts with these labels, such as 'severity="critical"' (default: all).
    #[arg(long)]
    selector: Option<String>,
    /// Announce the end of alerts too (default: true).
    #[arg(long, value_name = "BOOL")]
    send_resolved: Option<bool>,
    /// Wait this long between two messages about the alerts of one name (default: 1m).
    #[arg(long, value_name = "DURATION")]
    group_interval: Option<String>,
    /// Repeat firing alerts after this time (default: 4h).
    #[arg(long, value_name = "DURATION")]
    repeat_interval: Option<String>,
    /// Link to the console under this URL, unless `rules.external_url` is set (default: the endpoint).
    #[arg(long, value_name = "URL")]
    external_url: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Security {
    Starttls,
    Tls,
    None,
}

fn secret(text: &str) -> anyhow::Result<Secret> {
    match text.strip_prefix('@') {
        Some(path) => Ok(Secret::from(read(Path::new(path))?.as_str())),
        None => Ok(Secret::from(text)),
    }
}

impl SetArguments {
    /// Returns `None` if the arguments change only options.
    fn channel(&self) -> Option<Channel> {
        if let Some(url) = self.webhook.clone() {
            let bearer_token = self.bearer_token.clone();
            return Some(Channel::Webhook { url, bearer_token, body_template: self.body_template.clone() });
        }
        if let Some(url) = self.slack.clone() {
            return Some(Channel::Slack { url });
        }
        if let Some(url) = self.teams.clone() {
            return Some(Channel::Teams { url });
        }
        if let Some(routing_key) = self.pagerduty.clone() {
            return Some(Channel::PagerDuty { routing_key, url: self.pagerduty_url.clone() });
        }
        Some(Channel::Email(Email {
            to: self.email.clone(),
            from: self.from.clone()?,
            host: self.smtp_host.clone()?,
            port: self.smtp_port,
            security: match self.smtp_security {
                None | Some(Security::Starttls) => SmtpSecurity::StartTls,
                Some(Security::Tls) => SmtpSecurity::Tls,
                Some(Security::None) => SmtpSecurity::None,
            },
            username: self.smtp_username.clone(),
            password: self.smtp_password.clone(),
        }))
    }

    fn options(&self, current: DeliveryOptions) -> DeliveryOptions {
        DeliveryOptions {
            selector: self.selector.clone().unwrap_or(current.selector),
            send_resolved: self.send_resolved.unwrap_or(current.send_resolved),
            group_interval: self.group_interval.clone().unwrap_or(current.group_interval),
            repeat_interval: self.repeat_interval.clone().unwrap_or(current.repeat_interval),
            external_url: self.external_url.clone().unwrap_or(current.external_url),
        }
    }
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: Option<&DestinationsCommand>,
) -> Result<ExitCode, ClientError> {
    let tenant = global.tenant_or_default();
    let message = match command {
        None | Some(DestinationsCommand::List) => {
            let list = client.destinations(tenant).await?;
            print(global.output, &list, || render(&list));
            warn(&list.warnings);
            return Ok(ExitCode::SUCCESS);
        }
        Some(DestinationsCommand::Set(arguments)) => set(client, tenant, arguments).await?,
        Some(DestinationsCommand::Test { name }) => client.test_destination(tenant, name).await?.message,
        Some(DestinationsCommand::Delete { name }) => {
            client.delete_destination(tenant, name).await?;
            format!("{name}: deleted")
        }
    };
    let response = ChangeResponse { message };
    print(global.output, &response, || response.message.clone());
    Ok(ExitCode::SUCCESS)
}

async fn set(client: &Client, tenant: &str, arguments: &SetArguments) -> Result<String, ClientError> {
    let name = &arguments.name;
    let current = client.destinations(tenant).await?.destinations.into_iter().find(|of| of.name == *name);
    let channel = arguments.channel();
    if current.is_none() && channel.is_none() {
        return Err(ClientError::Invalid(
            "a new destination needs --webhook, --slack, --teams, --pagerduty or --email".to_owned(),
        ));
    }
    let replace = current.is_some();
    let defaults =
        || DeliveryOptions { external_url: client.public_endpoint(), ..DeliveryOptions::default() };
    let options = arguments.options(current.map_or_else(defaults, |current| current.options));
    client.save_destination(tenant, name, &SaveDestination { channel, options, replace }).await?;
    let effect = if replace { "updated" } else { "created" };
    Ok(format!("{name}: {effect}; `otelctl destinations test {name}` sends a test message"))
}

fn render(list: &Destinations) -> String {
    if list.destinations.is_empty() {
        return "The tenant has no destinations. Add one with `otelctl destinations set`.".to_owned();
    }
    let mut table =
        table(&["NAME", "TYPE", "TARGET", "SELECTOR", "REPEAT", "LAST DELIVERY", "UNDELIVERED"], &[6]);
    let mut errors = String::new();
    for DestinationStatus { name, kind, target, options, last_delivery_at, error, undelivered } in
        &list.destinations
    {
        table.add_row([
            cell(name),
            kind.clone(),
            cell(target.as_deref().unwrap_or("-")),
            cell(if options.selector.is_empty() { "all" } else { &options.selector }),
            options.repeat_interval.clone(),
            last_delivery_at.as_deref().map_or("never".to_owned(), whole_seconds),
            undelivered.to_string(),
        ]);
        errors.extend(error.iter().map(|error| format!("\n{name}: {}", printable(error))));
    }
    format!("{}\n{errors}", table.trim_fmt()).trim_end().to_owned()
}
