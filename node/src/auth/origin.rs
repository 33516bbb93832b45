//! Recognizes requests that a browser makes on behalf of another website.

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

fn origin(headers: &HeaderMap) -> Option<Authority> {
    headers.get(ORIGIN)?.to_str().ok()?.split_once("://")?.1.parse().ok()
}
