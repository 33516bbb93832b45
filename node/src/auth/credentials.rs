//! Parses credentials: Bearer (RFC 6750), Basic (RFC 7617), and the WebSocket subprotocols that replace headers.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};
use oteld_types::policy::Secret;

use super::Denial;
use crate::tenancy::TENANT_HEADER;

/// The subprotocol that the server selects. A browser closes the connection if it offers subprotocols and none is selected.
pub const SUBPROTOCOL_NAME: &str = "oteld.v1";

/// Converts the subprotocols `oteld.token.BASE64URL` and `oteld.tenant.BASE64URL` to headers. A browser cannot set headers
/// on a WebSocket, and proxies would log a token in the URL. Existing headers take precedence.
pub(super) fn apply_subprotocols(headers: &mut HeaderMap) -> Result<(), Denial> {
    let Some(offered) = headers.get(SEC_WEBSOCKET_PROTOCOL).cloned() else { return Ok(()) };
    for protocol in offered.to_str().unwrap_or_default().split(',') {
        let (name, prefix, encoded) = match protocol.trim().rsplit_once('.') {
            Some(("oteld.token", encoded)) => ("authorization", "Bearer ", encoded),
            Some(("oteld.tenant", encoded)) => (TENANT_HEADER, "", encoded),
            _ => continue,
        };
        let mut value = Vec::from(prefix);
        BASE64_URL_SAFE_NO_PAD.decode_vec(encoded, &mut value).map_err(|_| Denial::Malformed)?;
        headers.entry(name).or_insert(HeaderValue::try_from(value).map_err(|_| Denial::Malformed)?);
    }
    Ok(())
}

/// Returns the request's token, if any. With Basic, the token is the password and the user name is ignored.
pub(super) fn parse(headers: &HeaderMap) -> Result<Option<Secret>, Denial> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let Some(value) = values.next() else { return Ok(None) };
    let secret = value.to_str().ok().and_then(secret_of).filter(|_| values.all(|other| other == value));
    secret.map(Some).ok_or(Denial::Malformed)
}

fn secret_of(value: &str) -> Option<Secret> {
    match value.split_once(' ')? {
        (scheme, token) if scheme.eq_ignore_ascii_case("bearer") => Some(token.into()),
        (scheme, encoded) if scheme.eq_ignore_ascii_case("basic") => {
            let pair = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
            Some(pair.split_once(':')?.1.into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subprotocol_credentials_do_not_override_proxy_headers() {
        let offered = HeaderValue::from_static("oteld.v1, oteld.token.YWJj, oteld.tenant.c2hvcA");
        let mut headers = HeaderMap::from_iter([("sec-websocket-protocol".parse().unwrap(), offered)]);
        apply_subprotocols(&mut headers).unwrap();
        assert_eq!(parse(&headers).unwrap().unwrap().expose(), "abc");
        assert_eq!(headers[TENANT_HEADER], "shop");
        headers.insert(TENANT_HEADER, HeaderValue::from_static("bank"));
        apply_subprotocols(&mut headers).unwrap();
        assert_eq!(Vec::from_iter(headers.get_all(TENANT_HEADER)), ["bank"]);
    }

    #[test]
    fn bearer_and_basic_carry_the_same_token() {
        for value in ["Bearer abc", "bearer  abc", "Basic dXNlcjphYmM=", "BASIC OmFiYw=="] {
            assert_eq!(secret_of(value).unwrap().expose(), "abc", "{value}");
        }
        for value in ["abc", "Bearer+abc", "\"Bearer abc\"", "Basic abc", "Basic YWJj"] {
            assert!(secret_of(value).is_none(), "{value}");
        }
    }
}
