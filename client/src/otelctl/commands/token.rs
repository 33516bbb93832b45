//! `otelctl token`.

use std::num::NonZeroU32;

use anyhow::Context;
use clap::Subcommand;
use oteld_api::admin::access::{CreateToken, TokenStatus};
use oteld_client::{Client, ClientError};
use oteld_types::policy::{Grant, Scope};

use crate::options::GlobalOptions;
use crate::output::table::{cell, table};
use crate::output::{print, warn};
use crate::time::{self, now_unix_nano};

const NANOS: u64 = 1_000_000_000;

#[derive(Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be shown again.
    #[command(after_help = "\
Scopes:
  write     send a tenant's telemetry, and fetch its sampling probabilities
  read      query a tenant's telemetry
  edit      also save views, boards and alerts in the console
  sampling  only fetch a tenant's sampling probabilities
  monitor   read /metrics and the cluster status
  admin     everything, for all tenants

Examples:
  otelctl token create --tenant shop --scope write --name collector
  otelctl token create --tenant shop --scope read --selector '{k8s_namespace_name=\"cart\"}'
  otelctl token create --tenant 'shop|bank' --scope read
  otelctl token create --scope admin --expires 12h")]
    Create {
        /// Grant these scopes, separated by commas.
        #[arg(long, required = true, value_delimiter = ',')]
        scope: Vec<Scope>,
        /// Let the token select any tenant with X-Scope-OrgID, instead of the one in --tenant.
        #[arg(long)]
        all_tenants: bool,
        /// Let a read token see only the resources that match these label matchers. Repeat it to permit more.
        #[arg(long)]
        selector: Vec<String>,
        /// Describe the token in listings and in the audit log.
        #[arg(long)]
        name: Option<String>,
        /// Make the token expire after this time, such as 90d (default: never).
        #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
        expires: Option<NonZeroU32>,
    },
    /// List the tokens, without their secrets.
    List,
    /// Revoke a token permanently.
    Revoke {
        /// The number from `otelctl token list`, which is also the third part of the token unless a restore changed it.
        id: String,
    },
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: &TokenCommand,
) -> Result<(), ClientError> {
    match command {
        TokenCommand::Create { scope, all_tenants, selector, name, expires } => {
            let request = CreateToken {
                name: name.clone().unwrap_or_default(),
                tenant: global.tenant.clone(),
                all_tenants: *all_tenants,
                scopes: scope.iter().copied().collect(),
                selectors: selector.clone(),
                lifetime_seconds: *expires,
            };
            let created = client.create_token(&request).await?;
            eprintln!(
                "created token {} (expires: {}); it cannot be shown again",
                created.status.id,
                expiry(&created.status.grant)
            );
            warn(&created.warnings);
            print(global.output, &created, || created.token.expose().to_owned());
        }
        TokenCommand::List => {
            let mut tokens = client.tokens().await?;
            tokens.retain(|TokenStatus { grant, .. }| {
                global.matches_tenant(grant.tenant.as_deref())
                    || grant.tenants().into_iter().flatten().any(|tenant| global.matches_tenant(Some(tenant)))
            });
            print(global.output, &tokens, || render(&tokens));
        }
        TokenCommand::Revoke { id } => {
            // The error of clap would quote the argument, which may be the whole token.
            let invalid = |_| {
                ClientError::Invalid(
                    "expected the token's number: the ID in oteld_CLUSTER_ID_SECRET".to_owned(),
                )
            };
            println!("{}", client.revoke_token(id.parse().map_err(invalid)?).await?.message);
        }
    }
    Ok(())
}

fn render(tokens: &[TokenStatus]) -> String {
    let mut table = table(&["ID", "NAME", "TENANT", "SCOPES", "CREATED", "EXPIRES"], &[0]);
    for TokenStatus { id, grant } in tokens {
        let mut scopes = Vec::from_iter(grant.scopes.iter().map(Scope::to_string)).join(",");
        if !grant.selectors.is_empty() {
            scopes += &format!(" {}", cell(&grant.selectors.join(" or ")));
        }
        let tenant = grant.tenant.as_deref().unwrap_or("<all>");
        let created = time::format(grant.created_unix_seconds * NANOS);
        table.add_row([&id.to_string(), &grant.name, tenant, &scopes, &created, &expiry(grant)]);
    }
    table.trim_fmt()
}

fn expiry(grant: &Grant) -> String {
    let note = if grant.is_expired(now_unix_nano() / NANOS) { " (expired)" } else { "" };
    grant.expires_unix_seconds.map_or("never".to_owned(), |seconds| time::format(seconds * NANOS) + note)
}

fn parse_lifetime(text: &str) -> anyhow::Result<NonZeroU32> {
    let seconds = u32::try_from(time::parse_duration(text)?.as_secs());
    seconds.ok().and_then(NonZeroU32::new).context("expected 1s to 100y")
}
