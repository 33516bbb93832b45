//! Tests of the parser's errors and limits, and of the formatter.

use oteld_env::Random;
use oteld_query_foundation::{Limits, QueryError, QueryErrorKind};
use oteld_query_testing::expand;

use super::super::{LOOKBACK_MS, Plan};
use super::format_query;

fn plan(query: &str) -> Result<Plan, QueryError> {
    Plan::instant(query, 0, LOOKBACK_MS, &Limits::default())
}

fn format(query: &str) -> String {
    format_query(query, &Limits::default()).expect(query)
}

#[test]
fn depth_is_bounded() {
    let cases = [
        ("1+", "1", "", 256, "256 operators"),
        ("1^", "1", "", 256, "256 operators"),
        ("-", "x", "", 256, "256 operators"),
        ("x or ", "x", "", 256, "256 operators"),
        ("(", "1", ")", 64, "64 nested brackets"),
        ("sum(", "x", ")", 64, "64 nested brackets"),
        (" ", "1", "", 262_143, "262144 bytes"),
    ];
    for (open, inner, close, count_max, limit) in cases {
        let query = |count| open.repeat(count) + inner + &close.repeat(count);
        assert!(plan(&query(count_max)).is_ok() && !format(&query(count_max)).is_empty(), "{open}");
        let error = plan(&query(count_max + 1)).unwrap_err();
        assert!(error.kind == QueryErrorKind::Limit && error.message.contains(limit), "{error}");
    }
    for open in ["x[", "x offset (", "x @ (", "x+fill(("] {
        assert_eq!(plan(&open.repeat(1000)).unwrap_err().kind, QueryErrorKind::Limit, "{open}");
    }
}

#[test]
fn errors_have_a_position_and_a_cause() {
    let cases = [
        ("", "1:1", "end of input"),
        ("sum(\n  x # (\n  y)", "3:3", "unexpected \"y\""),
        ("http.requests", "1:5", "dots become underscores"),
        ("x{a='b' or c='d'}", "1:9", "unexpected \"or\""),
        ("x{a=b}", "1:5", "expected a string"),
        ("x{a='b}", "1:5", "unterminated"),
        (r"x{a=~'\d'}", "1:6", r"escape sequence \d"),
        (r"'\xff'", "1:1", "UTF-8"),
        ("1 + {a=~'.*'}", "1:5", "non-empty matcher"),
        ("x{'y'}", "1:1", "set twice"),
        ("1__0", "1:1", "bad number"),
        ("x[1s1m]", "1:3", "bad number or duration"),
        ("x[1.5m]", "1:3", "bad number or duration"),
        ("x[1e300]", "1:3", "out of range"),
        ("x[1m - 60]", "1:3", "greater than 0"),
        ("x[1m / 0]", "1:3", "out of range"),
        ("x[1m + time()]", "1:8", "expected a duration"),
        ("x[1m][1m]", "1:6", "only allowed for vector selectors"),
        ("x[1m:][1m:]", "1:1", "got range vector"),
        ("x offset 1m[1m]", "1:12", "before range"),
        ("x @ 1 @ 2", "1:7", "multiple times"),
        ("x @ NaN", "1:5", "out of bounds"),
        ("sum(x) offset 1m", "1:8", "must be preceded"),
        ("x[1m:] smoothed", "1:8", "must be preceded"),
        ("x[1m] anchored smoothed", "1:16", "together"),
        ("Rate(x[1m])", "1:1", "unknown function"),
        ("rate(x)", "1:6", "expected type range vector"),
        ("round()", "1:1", "at least 1"),
        ("topk(x)", "1:1", "expected 2"),
        ("abs(x,)", "1:7", "expected an expression"),
        ("info(x, y)", "1:9", "label selectors only"),
        ("1 < 2", "1:1", "BOOL"),
        ("1 </ 2", "1:1", "between scalars"),
        ("x + 'a'", "1:5", "only scalar and instant vector"),
        ("x * group_left y", "1:5", "expected an expression"),
        ("x * on (a) group_left (a) y", "1:1", "ON and GROUP"),
        ("x or fill(0) y", "1:1", "set operators"),
        ("x + fill(y) y", "1:10", "expected a number"),
    ];
    for (query, position, cause) in cases {
        let QueryError { kind, message, .. } = plan(query).expect_err(query);
        let is_expected =
            message.starts_with(&format!("{position}: parse error: ")) && message.contains(cause);
        assert!(kind == QueryErrorKind::BadQuery && is_expected, "{query}: {message}");
    }
}

#[test]
fn queries_are_formatted_canonically() {
    let cases = [
        ("SUM(x)BY(b,'a.b',)", r#"sum by (b, "a.b") (x)"#),
        (r"x{b=~`\d`,a='\x41\u00e9\n'}", r#"x{a="Aé\n",b=~"\\d"}"#),
        ("x[90] offset -1w1d @ 5 anchored", "x[1m30s] anchored @ 5.000 offset -8d"),
        ("a:b[STEP()*2:]", "a:b[step() * 2:]"),
        ("0x1e+1_0.5e1+017+.5", "30 + 105 + 15 + 0.5"),
        ("fill+fill_right(1)fill_left(1)offset offset 0s", "fill + fill (1) offset"),
        ("a>bool ignoring()group_right sum", "a > bool ignoring () group_right () sum"),
    ];
    for (query, expected) in cases {
        assert_eq!(format(query), expected);
    }
    let name = "n".repeat(95);
    assert_eq!(format(&format!("topk(3,{name})/2")), format!("  topk(\n    3,\n    {name}\n  )\n/\n  2"));
}

#[test]
fn formatting_preserves_the_plan() {
    const GRAMMAR: &[(&str, &str)] = &[
        ("query", "$term; $term $op $term; $term $op $term $op $term; ($term $op $term) ^ $number"),
        ("term", "$name $time; -$name; rate($range); sum without (by) ($name); topk($number, $name)"),
        ("range", "$name[$length] $time; $name[$length] smoothed; ($name $op $name)[$length:$length] $time"),
        ("op", "+; ^; or; </; == bool; / on (a) group_left; - fill_left(-1); atan2 ignoring ('a b')"),
        ("name", r#"x; sum; a:b{c!~'\\d\a"'}; {'é.x'}"#),
        ("time", "; @ end(); @ -1.5 offset 1y1ms; offset -($length)"),
        ("length", "5m; 1.0015; 2 ^ 3 - -1s; max_of(step(), 1h)"),
        ("number", "1; -2e-9; 1e30; 1m"),
    ];
    let random = Random::from_seed(1);
    let positions = regex::Regex::new(r"Position \{.*?\}").unwrap();
    let planned =
        |query: &str| plan(query).map(|plan| positions.replace_all(&format!("{plan:?}"), "").into_owned());
    for _ in 0..300 {
        let query = expand(&random, GRAMMAR, "$query");
        assert_eq!(planned(&format(&query)).unwrap(), planned(&query).unwrap(), "{query}");
        // No prefix panics.
        _ = plan(&query[..query.floor_char_boundary(random.in_range(0..query.len() as u64) as usize)]);
    }
}
