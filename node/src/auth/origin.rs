//! Recognizes requests that a browser makes on behalf of another website.

use std::net::IpAddr;

use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, Uri};

/// Returns whether a page of another origin caused the request (W3C Fetch Metadata; RFC 6454).
pub fn is_cross_origin(headers: &HeaderMap, uri: &Uri) -> bool {
    // Unlike a comparison with `Host`, this also works behind a proxy. Browsers send it only over HTTPS and on loopback.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    let host = headers
        .get(HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok())
        .or(uri.authority().cloned());
    headers.contains_key(ORIGIN) && origin(headers).is_none_or(|origin| Some(origin) != host)
}

/// Returns whether the request comes from a page with a DNS name. The name's owner could have pointed it at this node after
/// the page was loaded (DNS rebinding).
pub(super) fn may_be_rebound(headers: &HeaderMap) -> bool {
    let is_literal =
        |host: &str| host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    headers.contains_key(ORIGIN) && !origin(headers).is_some_and(|origin| is_literal(origin.host()))
}

fn origin(headers: &HeaderMap) -> Option<Authority> {
    headers.get(ORIGIN)?.to_str().ok()?.split_once("://")?.1.parse().ok()
}
