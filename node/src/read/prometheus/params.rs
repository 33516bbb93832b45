//! Parses Prometheus request parameters from the URL and the POST form. Form values take precedence, as in
//! Go.

use axum::extract::{FromRequest, Request};
use chrono::DateTime;
use oteld_query::duration::prometheus_duration_ms;
use oteld_query::promql::{Matcher, parse_selector};
use oteld_query::{Limits, QueryError};

use super::error::ApiError;
use crate::parameters::{Dialect, ParameterList};
use crate::read::execute::result_cache::is_bypassed;
use crate::read::leaf_client::LeafOptions;
use crate::read::profile::record_form;
use crate::tenancy::{RequestContext, TenantView};

/// Largest accepted magnitude of a timestamp or duration in milliseconds; far beyond any sample's timestamp.
const TIME_MS_MAX: f64 = 1e17;

/// The parameters of a request, and its tenant.
#[derive(Debug)]
pub(super) struct Params {
    pub(super) tenant: TenantView,
    list: ParameterList,
}

impl<S: Send + Sync> FromRequest<S> for Params {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        let tenant = RequestContext::of(request.extensions())
            .view()
            .map_err(|error| ApiError::bad_data(error.to_string()))?;
        let list = ParameterList::of_request(request, Dialect::Prometheus).await;
        let list = list.map_err(|error| ApiError::bad_data(error.to_string()))?;
        record_form(&list);
        Ok(Params { tenant, list })
    }
}

impl Params {
    /// The first value of a parameter; an empty one counts as none, as in Prometheus.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.list.values(name).next().filter(|value| !value.is_empty())
    }

    /// Returns the `query` parameter unvalidated; empty if absent.
    pub(super) fn query(&self) -> String {
        self.get("query").unwrap_or_default().to_owned()
    }

    /// Parses the optional parameter `name` as a timestamp in Unix milliseconds.
    pub(super) fn time_ms(&self, name: &str) -> Result<Option<i64>, ApiError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        parse_time_ms(text).map(Some).ok_or_else(|| {
            ApiError::bad_parameter(name, format!("cannot parse {text:?} to a valid timestamp"))
        })
    }

    pub(super) fn required_time_ms(&self, name: &str) -> Result<i64, ApiError> {
        self.time_ms(name)?
            .ok_or_else(|| ApiError::bad_parameter(name, "cannot parse \"\" to a valid timestamp"))
    }

    /// Parses the optional parameter `name` as a duration in milliseconds.
    pub(super) fn duration_ms(&self, name: &str) -> Result<Option<i64>, ApiError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        parse_duration_ms(text).map(Some).ok_or_else(|| {
            ApiError::bad_parameter(name, format!("cannot parse {text:?} to a valid duration"))
        })
    }

    /// Parses parameter `name` as a result limit. Returns `None` (unlimited) if it is absent or 0.
    pub(super) fn limit(&self, name: &str) -> Result<Option<usize>, ApiError> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let limit = text.parse::<usize>();
        let limit =
            limit.map_err(|_| ApiError::bad_parameter(name, "limit must be a number, 0 or greater"))?;
        Ok((limit > 0).then_some(limit))
    }

    /// Returns the values of all `match[]` and `match` parameters.
    pub(super) fn matches(&self) -> Vec<String> {
        let selectors = self.list.pairs().filter(|(name, _)| matches!(*name, "match[]" | "match"));
        selectors.map(|(_, text)| text.to_owned()).collect()
    }

    pub(super) fn leaf_options(&self, limits: &Limits) -> Result<LeafOptions, ApiError> {
        let eventual = match self.get("consistency") {
            None => false,
            Some("eventual") => true,
            Some(other) => {
                return Err(ApiError::bad_parameter("consistency", format!("{other:?} is not \"eventual\"")));
            }
        };
        let requested = self.duration_ms("timeout")?.map_or(limits.timeout_ms, |ms| ms.unsigned_abs());
        let only_raw = match self.get("resolution") {
            None | Some("auto") => false,
            Some("raw") => true,
            Some(other) => {
                return Err(ApiError::bad_parameter(
                    "resolution",
                    format!("{other:?} is not \"auto\" or \"raw\""),
                ));
            }
        };
        let bypasses_cache = is_bypassed(self.get("nocache"));
        Ok(LeafOptions {
            bypasses_cache,
            skips_usage: self.get("usage") == Some("false"),
            tombstone_revision_min: 0,
            sample: None,
            eventual,
            only_raw,
            timeout_ms: Some(requested.min(limits.timeout_ms)),
        })
    }
}

/// Parses `match[]` series selectors. Can take milliseconds, so call it on the blocking pool.
pub(super) fn parse_selectors(texts: &[String], limits: &Limits) -> Result<Vec<Vec<Matcher>>, ApiError> {
    let parsed: Result<_, QueryError> = texts.iter().map(|text| parse_selector(text, limits)).collect();
    parsed.map_err(|error| ApiError::bad_parameter("match[]", error))
}

/// Parses fractional Unix seconds or RFC 3339 into Unix milliseconds.
pub(crate) fn parse_time_ms(text: &str) -> Option<i64> {
    if let Ok(seconds) = text.parse::<f64>() {
        let ms = (seconds * 1000.0).round();
        return (ms.abs() <= TIME_MS_MAX).then_some(ms as i64);
    }
    // chrono also accepts a space between date and time; Prometheus does not.
    let time = DateTime::parse_from_rfc3339(text).ok().filter(|_| !text.contains(' '))?;
    Some(time.timestamp_millis())
}

/// Parses fractional seconds or a Prometheus duration such as `1h30m` into milliseconds. Units must be in
/// descending order, without repeats.
fn parse_duration_ms(text: &str) -> Option<i64> {
    if let Ok(seconds) = text.parse::<f64>() {
        let ms = seconds * 1000.0;
        return (ms.abs() <= TIME_MS_MAX).then_some(ms as i64);
    }
    prometheus_duration_ms(text)
}

/// Decodes Prometheus' "values" escaping of UTF-8 label names: after a `U__` prefix, `_2E_` is a dot and `__`
/// an underscore.
pub(super) fn unescape_label_name(name: &str) -> String {
    let Some(escaped) = name.strip_prefix("U__") else { return name.to_owned() };
    let mut plain = String::new();
    let mut rest = escaped;
    while let Some(at) = rest.find('_') {
        plain.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(more) = after.strip_prefix('_') {
            plain.push('_');
            rest = more;
            continue;
        }
        let decoded = after.split_once('_').and_then(|(hex, more)| {
            let code = u32::from_str_radix(hex, 16).ok()?;
            Some((char::from_u32(code)?, more))
        });
        // Return a name with an invalid escape unchanged.
        let Some((c, more)) = decoded else { return name.to_owned() };
        plain.push(c);
        rest = more;
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::tests::{FORM, request};

    async fn params(query: &str, form: &str) -> Params {
        Params::from_request(request("POST", &format!("/?{query}"), FORM, form), &()).await.unwrap()
    }

    #[tokio::test]
    async fn first_value_applies_even_if_it_is_empty() {
        for (query, form, expected) in [
            ("a=1&a=2", "", Some("1")),
            ("a=1", "a=2", Some("2")),
            ("a=&a=2", "", None),
            ("a=1", "a=", None),
            ("", "", None),
        ] {
            assert_eq!(params(query, form).await.get("a"), expected, "{query} {form}");
        }
    }

    #[tokio::test]
    async fn selectors_keep_their_order_and_may_be_empty() {
        assert_eq!(params("match=a&match[]=&match=b", "match[]=c").await.matches(), ["c", "a", "", "b"]);
    }

    #[tokio::test]
    async fn oversized_form_is_bad_data() {
        let rejection = Params::from_request(request("POST", "/", FORM, &"a".repeat(3 << 20)), &()).await;
        let expected = ApiError::bad_data("Failed to buffer the request body: length limit exceeded");
        assert_eq!(rejection.unwrap_err(), expected);
    }

    #[test]
    fn times_are_seconds_or_rfc3339() {
        let cases = [
            ("1435781451.781", Some(1_435_781_451_781)),
            ("-1.5", Some(-1500)),
            ("1e9", Some(1_000_000_000_000)),
            ("2015-07-01T20:10:51.781Z", Some(1_435_781_451_781)),
            ("2015-07-01T22:10:51.781999+02:00", Some(1_435_781_451_781)),
            ("2015-07-01T20:10:51-00:30", Some(1_435_783_251_000)),
            ("1600-02-29T00:00:00Z", Some(-11_670_998_400_000)),
            ("2015-02-29T00:00:00Z", None),
            ("2015-07-01 20:10:51Z", None),
            ("2015-07-01T20:10:51", None),
            ("2015-07-01T20:10:51.Z", None),
            ("NaN", None),
            ("inf", None),
            ("now", None),
            ("é015-07-01T20:10:51Z", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_time_ms(text), expected, "{text}");
        }
    }

    #[test]
    fn durations_are_seconds_or_units_in_order() {
        let cases = [
            ("15", Some(15_000)),
            ("0.25", Some(250)),
            ("5m", Some(300_000)),
            ("1h30m", Some(5_400_000)),
            ("1y2w3d4h5m6s7ms", Some(33_019_506_007)),
            ("0s", Some(0)),
            ("1s5000000000ms", Some(5_000_001_000)),
            ("30m1h", None),
            ("1m1m", None),
            ("5", Some(5_000)),
            ("m", None),
            ("5 m", None),
            ("99999999999y", None),
            ("", None),
        ];
        for (text, expected) in cases {
            assert_eq!(parse_duration_ms(text), expected, "{text}");
        }
    }

    #[test]
    fn escaped_label_names_are_decoded() {
        let cases = [
            ("job", "job"),
            ("U__http_2e_method", "http.method"),
            ("U__a__b", "a_b"),
            ("U___e4_", "ä"),
            ("U__a_zz_", "U__a_zz_"),
            ("U__a_2e", "U__a_2e"),
        ];
        for (escaped, plain) in cases {
            assert_eq!(unescape_label_name(escaped), plain, "{escaped}");
        }
    }
}
