//! Parses the `Authorization` header: Bearer (RFC 6750) and Basic (RFC 7617).

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderMap;
use http::header::AUTHORIZATION;
use oteld_policy::Secret;

use super::Denial;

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
    fn bearer_and_basic_carry_the_same_token() {
        for value in ["Bearer abc", "bearer  abc", "Basic dXNlcjphYmM=", "BASIC OmFiYw=="] {
            assert_eq!(secret_of(value).unwrap().expose(), "abc", "{value}");
        }
        for value in ["abc", "Bearer+abc", "\"Bearer abc\"", "Basic abc", "Basic YWJj"] {
            assert!(secret_of(value).is_none(), "{value}");
        }
    }
}
