//! Refuses the requests without credentials that name another host than this node.
//!
//! The owner of a website can point its DNS name at a node after a browser has loaded the page (DNS rebinding). The browser
//! then lets the page read the node's responses, and only the name in the request tells the page from a client.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use http::header::HOST;
use http::uri::Authority;
use reqwest::Url;

use super::audit::AuditRecord;
use super::{AuditLog, Denial};
use crate::config::{ANY_HOST, Config};
use crate::peers::connections::PEER_HOST;
use crate::tls::Audience;

/// Marks a request that names a foreign host, and is therefore not granted `auth.anonymous_scopes`.
#[derive(Clone, Copy)]
pub(super) struct ForeignHost;

/// The DNS names of a listener, in lower case and without a final dot.
struct Hosts(BTreeSet<String>);

impl Hosts {
    fn of(config: &Config, audience: Audience) -> Self {
        let Config { listen, advertise, meta, rules, .. } = config;
        let mut addresses = vec![
            &*listen.otlp_grpc,
            &listen.otlp_http,
            &listen.query,
            &listen.admin,
            &listen.node,
            advertise,
        ];
        addresses.extend(meta.members.iter().filter_map(|member| Some(member.split_once('=')?.1)));
        let external_url = Url::parse(&rules.external_url).ok();

        let mut names = vec!["localhost"];
        names.extend(listen.hosts.iter().map(String::as_str));
        names.extend(addresses.into_iter().filter_map(|address| Some(address.rsplit_once(':')?.0)));
        names.extend(external_url.as_ref().and_then(Url::host_str));
        if audience == Audience::Nodes {
            names.push(PEER_HOST);
        }
        Hosts(names.into_iter().map(normalize).collect())
    }

    /// HTTP/2 and absolute request targets have the host in the URI. A request that names none is not a browser's.
    fn admits(&self, request: &Request) -> bool {
        let mut headers = request.headers().get_all(HOST).iter();
        request.uri().host().is_none_or(|host| self.contains(host))
            && headers
                .all(|value| Authority::try_from(value.as_bytes()).is_ok_and(|of| self.contains(of.host())))
    }

    /// Every IP address counts as the node's own, because DNS has no part in reaching one.
    fn contains(&self, host: &str) -> bool {
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.0.contains(ANY_HOST)
            || self.0.contains(&normalize(host))
    }
}

fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

struct HostCheck {
    hosts: Hosts,
    audit: AuditLog,
    /// Whether the routes check credentials, and so decide themselves.
    authenticates: bool,
}

/// The transport of the connections that a router serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Plaintext,
    Tls,
}

/// Adds the check of the host to all routes of a listener, unless every request needs credentials or a certificate anyway.
pub fn check_hosts(
    router: Router,
    config: &Config,
    audience: Audience,
    transport: Transport,
    audit: &AuditLog,
) -> Router {
    let authenticates = audience == Audience::Clients && config.authenticates();
    let is_needed = match (transport, audience) {
        (Transport::Plaintext, _) => !authenticates || !config.auth.anonymous_scopes.is_empty(),
        (Transport::Tls, Audience::Clients) => !authenticates && !config.tls.requires_client_certificates(),
        (Transport::Tls, Audience::Nodes) => false,
    };
    if !is_needed {
        return router;
    }
    let state = HostCheck { hosts: Hosts::of(config, audience), audit: audit.clone(), authenticates };
    router.layer(from_fn_with_state(Arc::new(state), check))
}

async fn check(State(state): State<Arc<HostCheck>>, mut request: Request, next: Next) -> Response {
    if !state.hosts.admits(&request) {
        if !state.authenticates {
            let client = request.extensions().get::<SocketAddr>().copied();
            state.audit.denied(
                AuditRecord { client, ..AuditRecord::default() },
                &request,
                &Denial::ForeignHost,
            );
            return Box::pin(Denial::ForeignHost.respond(request)).await;
        }
        request.extensions_mut().insert(ForeignHost);
    }
    next.run(request).await
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn admits(config: &Config, uri: &str, headers: &[&str]) -> bool {
        let request =
            headers.iter().fold(http::Request::get(uri), |request, host| request.header(HOST, *host));
        Hosts::of(config, Audience::Clients).admits(&request.body(Body::empty()).unwrap())
    }

    #[test]
    fn only_addresses_and_configured_names_are_own() {
        let mut config = Config { advertise: "front-1:7070".into(), ..Config::default() };
        config.listen.hosts = vec!["OTeld.internal".into()];
        config.rules.external_url = "https://console.example/oteld".into();
        for own in [
            "localhost:1",
            "LOCALHOST.",
            "10.0.0.1",
            "[::1]:1",
            "front-1:8081",
            "oteld.internal",
            "console.example",
        ] {
            assert!(admits(&config, "/", &[own]), "{own}");
        }
        for foreign in [
            "site.example",
            "localhost.site.example",
            "127.0.0.1.site.example",
            "a.oteld.internal",
            "front-2",
            PEER_HOST,
            "",
        ] {
            assert!(!admits(&config, "/", &[foreign]), "{foreign}");
        }
        config.listen.hosts = vec![ANY_HOST.into()];
        assert!(admits(&config, "/", &["site.example"]));
    }

    #[test]
    fn every_host_of_a_request_must_be_own() {
        let config = Config::default();
        assert!(admits(&config, "/", &[]));
        assert!(admits(&config, "http://localhost/", &[]));
        assert!(!admits(&config, "http://site.example/", &["localhost"]));
        assert!(!admits(&config, "http://localhost/", &["site.example"]));
        assert!(!admits(&config, "/", &["localhost", "site.example"]));
    }
}
