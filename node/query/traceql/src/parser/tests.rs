//! Parser tests: queries with their expected syntax trees or errors.

use oteld_query_foundation::QueryErrorKind;
use proptest::prelude::*;

use super::*;
use crate::ast::{
    Aggregate, AggregateFunction, ArithmeticOp, AttributeScope, Computed, Expr, Field, Op, Stage, Value,
};

const LENGTH_MAX: usize = 16_384;

fn attribute(scope: AttributeScope, key: &str) -> Field {
    Field::Attribute { scope, key: key.into() }
}

fn compares(field: Field, op: Op, value: Value) -> Expr {
    Expr::Compare { field, op, value }
}

fn eq(key: &str, value: Value) -> Expr {
    compares(attribute(AttributeScope::Any, key), Op::Eq, value)
}

#[test]
fn conditions_parse_to_their_tree() {
    use AttributeScope::{Any, Event, Instrumentation, Link, Resource, Span};
    let text = |t: &str| Value::Text(t.into());
    let table = [
        (r#"name = "GET /""#, compares(Field::Name, Op::Eq, text("GET /"))),
        (r#"span:name != "a""#, compares(Field::Name, Op::Ne, text("a"))),
        ("status = error", compares(Field::Status, Op::Eq, Value::Status(2))),
        ("status != unset", compares(Field::Status, Op::Ne, Value::Status(0))),
        ("kind = server", compares(Field::Kind, Op::Eq, Value::Kind(2))),
        ("duration > 1.5s", compares(Field::Duration, Op::Gt, Value::Duration(1_500_000_000))),
        ("100ms <= duration", compares(Field::Duration, Op::Ge, Value::Duration(100_000_000))),
        ("traceDuration<1m", compares(Field::TraceDuration, Op::Lt, Value::Duration(60_000_000_000))),
        (r#"rootName =~ "a.*""#, compares(Field::RootName, Op::Regex, text("a.*"))),
        ("rootServiceName !~ `b|c`", compares(Field::RootServiceName, Op::NotRegex, text("b|c"))),
        (
            r#"resource.service.name="shop""#,
            compares(attribute(Resource, "service.name"), Op::Eq, text("shop")),
        ),
        ("span.http.status_code >= 500", {
            compares(attribute(Span, "http.status_code"), Op::Ge, Value::Int(500))
        }),
        ("event.n = 1", compares(attribute(Event, "n"), Op::Eq, Value::Int(1))),
        ("link.n = 1", compares(attribute(Link, "n"), Op::Eq, Value::Int(1))),
        ("instrumentation.n = 1", compares(attribute(Instrumentation, "n"), Op::Eq, Value::Int(1))),
        (".a-b/c = -1.5", compares(attribute(Any, "a-b/c"), Op::Eq, Value::Float(-1.5))),
        (r#"span."with space" = true"#, {
            compares(attribute(Span, "with space"), Op::Eq, Value::Bool(true))
        }),
        (r#".a = "\"\\\n\u00e9""#, eq("a", text("\"\\\né"))),
        (".a = 1e3", eq("a", Value::Float(1000.0))),
        (".a > .5", compares(attribute(Any, "a"), Op::Gt, Value::Float(0.5))),
        (".5xx = 1", eq("5xx", Value::Int(1))),
        (".a", eq("a", Value::Bool(true))),
        (".a != nil", Expr::Exists(attribute(Any, "a"))),
        (".a = nil", Expr::Not(Box::new(Expr::Exists(attribute(Any, "a"))))),
        ("!.a", eq("a", Value::Bool(false))),
        ("!(!.a)", eq("a", Value::Bool(true))),
        ("!(.a = true)", Expr::Not(Box::new(eq("a", Value::Bool(true))))),
        ("!any(.a)", Expr::Not(Box::new(Expr::Any(Box::new(eq("a", Value::Bool(true))))))),
        ("true", Expr::Const(true)),
        ("1 > 2", Expr::Const(false)),
        ("`cart` =~ `c.*`", Expr::Const(true)),
        ("`cart` =~ `c`", Expr::Const(false)),
        ("`cart` !~ `c`", Expr::Const(true)),
        (".a = minInt // lowest\n", eq("a", Value::Int(i64::MIN))),
        (".a = /* } */ maxInt", eq("a", Value::Int(i64::MAX))),
        ("nestedSetParent < 0", compares(Field::IsRoot, Op::Eq, Value::Bool(true))),
        ("nestedSetParent != -1", compares(Field::IsRoot, Op::Eq, Value::Bool(false))),
        ("nestedSetParent = 3", compares(Field::NestedSetParent, Op::Eq, Value::Int(3))),
        (r#"trace:id = "ABC""#, compares(Field::TraceId, Op::Eq, text(&format!("{:0>32}", "abc")))),
        (r#"span:id != "1""#, compares(Field::SpanId, Op::Ne, text("0000000000000001"))),
        ("duration > 2 * 500ms", compares(Field::Duration, Op::Gt, Value::Duration(1_000_000_000))),
        (".a < (1 + 2) * 3 ^ 2 - -1", compares(attribute(Any, "a"), Op::Lt, Value::Int(28))),
        (".a = 1 && .b = 2 && .c = 3", {
            Expr::And(vec![eq("a", Value::Int(1)), eq("b", Value::Int(2)), eq("c", Value::Int(3))])
        }),
        (".a = 1 && (.b = 2 || .c = 3)", {
            let or = Expr::Or(vec![eq("b", Value::Int(2)), eq("c", Value::Int(3))]);
            Expr::And(vec![eq("a", Value::Int(1)), or])
        }),
        (".a = 1 || .b = 2 && .c = 3", {
            let or = Expr::Or(vec![eq("a", Value::Int(1)), eq("b", Value::Int(2))]);
            Expr::And(vec![or, eq("c", Value::Int(3))])
        }),
    ];
    for (condition, expr) in table {
        let parsed = parse(&format!("{{ {condition} }}"), LENGTH_MAX);
        assert_eq!(parsed, Ok(Spanset::Filter(expr)), "{condition}");
    }
}

#[test]
fn spansets_combine() {
    let filter = |key: &str| Spanset::Filter(eq(key, Value::Bool(true)));
    let table = [
        ("{}", Spanset::all()),
        ("  { }  ", Spanset::all()),
        ("{.a} && {.b}", Spanset::And(vec![filter("a"), filter("b")])),
        ("({.a} || {.b}) && {.c}", {
            Spanset::And(vec![Spanset::Or(vec![filter("a"), filter("b")]), filter("c")])
        }),
        ("{.a} with (most_recent=true)", filter("a")),
    ];
    for (query, spanset) in table {
        assert_eq!(parse(query, LENGTH_MAX), Ok(spanset), "{query}");
    }
}

#[test]
fn values_are_computed_in_conditions() {
    let of = |key: &str| Box::new(Computed::Of(attribute(AttributeScope::Any, key)));
    let int = |value| Box::new(Computed::Value(Value::Int(value)));
    let compute = |op, left, right| Computed::Arithmetic { op, left, right };
    let product = compute(ArithmeticOp::Mul, of("b"), int(2));
    let table = [
        (".a = .b", *of("a"), Op::Eq, *of("b")),
        (".a + 1 > .b * 2", compute(ArithmeticOp::Add, of("a"), int(1)), Op::Gt, product.clone()),
        (".a - .b * 2 < 1", compute(ArithmeticOp::Sub, of("a"), Box::new(product)), Op::Lt, *int(1)),
        ("-.a >= .b", compute(ArithmeticOp::Sub, int(0), of("a")), Op::Ge, *of("b")),
    ];
    for (condition, left, op, right) in table {
        let expected = Ok(Spanset::Filter(Expr::CompareComputed { left, op, right }));
        assert_eq!(parse(&format!("{{ {condition} }}"), LENGTH_MAX), expected, "{condition}");
    }
}

#[test]
fn structural_operators_bind_tighter_than_others() {
    let filter = |key: &str| Box::new(Spanset::Filter(eq(key, Value::Bool(true))));
    let related = |left, relation, choice, right| Spanset::Related { left, relation, choice, right };
    let child = related(filter("a"), Relation::Child, StructuralMode::Related, filter("b"));
    let table = [
        ("{.a} > {.b}", child.clone()),
        ("{.a} !>> {.b}", related(filter("a"), Relation::Descendant, StructuralMode::Unrelated, filter("b"))),
        ("{.a} &< {.b}", related(filter("a"), Relation::Parent, StructuralMode::Both, filter("b"))),
        ("{.a} << {.b}", related(filter("a"), Relation::Ancestor, StructuralMode::Related, filter("b"))),
        ("{.a} !~ {.b}", related(filter("a"), Relation::Sibling, StructuralMode::Unrelated, filter("b"))),
        ("{.c} || {.a} > {.b}", Spanset::Or(vec![*filter("c"), child.clone()])),
        (
            "{.a} > {.b} ~ {.c}",
            related(Box::new(child), Relation::Sibling, StructuralMode::Related, filter("c")),
        ),
    ];
    for (query, spanset) in table {
        assert_eq!(parse(query, LENGTH_MAX), Ok(spanset), "{query}");
    }
}

#[test]
fn stages_follow_filters() {
    let filter = |key: &str| Spanset::Filter(eq(key, Value::Bool(true)));
    let b = || Computed::Of(attribute(AttributeScope::Any, "b"));
    let aggregate = |function, of| Computed::Of(Aggregate { function, of });
    let int = |value| Computed::Value(Value::Int(value));
    let many = Stage::Having { left: aggregate(AggregateFunction::Count, None), op: Op::Gt, right: int(2) };
    let table = [
        ("{.a} | count() > 2", vec![many.clone()]),
        ("{.a} | by(.b) | count() > 2 | coalesce()", vec![Stage::By(b()), many.clone(), Stage::Coalesce]),
        (
            "{.a} | select(.b, name)",
            vec![Stage::Select(vec![attribute(AttributeScope::Any, "b"), Field::Name])],
        ),
        ("{.a} | coalesce() | {.b}", vec![Stage::Coalesce, Stage::Filter(filter("b"))]),
        ("{.a} | count() > 2 | ({.b})", vec![many.clone(), Stage::Filter(filter("b"))]),
        (
            "{.a} | (max(.b) - min(.b)) <= 1ms",
            vec![Stage::Having {
                left: Computed::Arithmetic {
                    op: ArithmeticOp::Sub,
                    left: Box::new(aggregate(AggregateFunction::Max, Some(b()))),
                    right: Box::new(aggregate(AggregateFunction::Min, Some(b()))),
                },
                op: Op::Le,
                right: Computed::Value(Value::Duration(1_000_000)),
            }],
        ),
    ];
    for (query, stages) in table {
        let expected = Spanset::Pipeline { of: Box::new(filter("a")), stages };
        assert_eq!(parse(query, LENGTH_MAX), Ok(expected), "{query}");
    }
    assert_eq!(parse("sum(.b) > 4 | {.a}", 99).unwrap(), parse("{} | sum(.b) > 4 | {.a}", 99).unwrap());
    let inner = Spanset::Pipeline { of: Box::new(filter("a")), stages: vec![many] };
    let query = "({.a} | count() > 2) && {.b}";
    assert_eq!(parse(query, LENGTH_MAX), Ok(Spanset::And(vec![inner, filter("b")])));
}

#[test]
fn unsupported_features_are_named() {
    let table = [("{.a} | rate() by (.b)", "rate()"), ("{} with (extrapolate=true)", "extrapolate")];
    for (query, name) in table {
        let error = parse(query, LENGTH_MAX).expect_err(query);
        assert_eq!(error.kind, QueryErrorKind::NotSupported, "{query}: {error}");
        assert!(error.message.contains(name), "{query}: {error}");
    }
}

#[test]
fn invalid_queries_are_rejected_with_a_position() {
    let table = [
        ("", "expected \"{\""),
        ("{", "expected a condition"),
        ("{.a = }", "line 1, col 7:"),
        ("{.größe = 1 &&\n  /* ü */ .b = }", "line 2, col 16:"),
        ("{\n.b = \"é\\q\"}", "line 2, col 8:"),
        ("{.b = 1\n", "line 2, col 1:"),
        ("{parent.zone = 1}", "col 2: parent.zone is not supported"),
        ("{name = duration}", "types differ"),
        ("{.size * 2 = `big`}", "types differ"),
        ("{.code < kind}", "= and != only"),
        ("{duration = nil}", "never nil"),
        ("{.size > 18446744073709551616}", "out of range"),
        ("{} | avg(rootName) > 7", "col 6: avg needs numbers"),
        ("{} | sum(4) > 7", "expected a field"),
        ("{} | 4 * 2 > 7", "needs an aggregate"),
        ("{.a = 1", "expected \"}\", found the end"),
        ("{.a = 1} {.b}", "expected &&, ||"),
        ("{a = 1}", ".a"),
        ("{foo.a = 1}", "unknown attribute scope \"foo\"; write .foo.a for"),
        ("{. = 1}", "attribute name is missing"),
        (r#"{.a = "x}"#, "not closed"),
        ("{name = 5}", "types differ"),
        (r#"{status = "error"}"#, "types differ"),
        ("{status > ok}", "= and != only"),
        ("{kind = ok}", "types differ"),
        (r#"{.a =~ "("}"#, "invalid regular expression"),
        ("{.a =~ 5}", "must be a string"),
        ("{.a > nil}", "nil"),
        ("{5}", "not a boolean"),
        ("{5 = `5`}", "types differ"),
        ("{name + 1 = 2}", "needs numbers"),
        ("{.a = 1 / 0}", "result is undefined"),
        ("{.a} >> ", "expected \"{\""),
        ("{.a} |", "stage is missing"),
        ("{.a} | foo() > 1", "unknown pipeline stage \"foo\""),
        ("{.a} | count()", "expected a comparison"),
        ("{.a} | select(.a + 1)", "expected a field"),
        ("coalesce()", "must follow a filter and a |"),
        ("{.a = 5zz}", "invalid number or duration"),
        ("{.a # 5}", "unexpected character"),
    ];
    for (query, message) in table {
        let error = parse(query, LENGTH_MAX).expect_err(query);
        assert_eq!(error.kind, QueryErrorKind::BadQuery, "{query}: {error}");
        assert!(error.message.contains(message), "{query}: {error}");
    }
}

#[test]
fn long_and_deep_queries_are_refused() {
    let deep = format!("{{{}true{}}}", "(".repeat(1000), ")".repeat(1000));
    assert!(parse(&deep, LENGTH_MAX).expect_err("too deep").message.contains("nested deeper"));
    let nots = format!("{{{}true}}", "!".repeat(5000));
    assert!(parse(&nots, LENGTH_MAX).expect_err("too deep").message.contains("nested deeper"));
    assert!(parse("{}    ", 4).expect_err("too long").message.contains("query_length_max"));
}

#[test]
fn a_long_chain_of_operators_is_flattened() {
    let chain = vec![".a"; 2000].join(" || ");
    let Ok(Spanset::Filter(Expr::Or(parts))) = parse(&format!("{{{chain}}}"), LENGTH_MAX) else {
        panic!("a flat list of alternatives");
    };
    assert_eq!(parts.len(), 2000);
}

#[test]
fn operators_that_alternate_too_often_are_refused() {
    for (open, close) in [("{.a", "}"), ("{.a}", "")] {
        let part = if close.is_empty() { " || {.a} && {.a}" } else { " || .a && .a" };
        let error = parse(&format!("{open}{}{close}", part.repeat(200)), LENGTH_MAX);
        assert!(error.expect_err("too deep").message.contains("alternate"), "{open}");
    }
}

#[test]
fn names_of_fields_are_read_with_or_without_scope() {
    let any = |key: &str| attribute(AttributeScope::Any, key);
    let table = [
        ("status", Field::Status),
        ("span:name", Field::Name),
        ("resource.service.name", attribute(AttributeScope::Resource, "service.name")),
        ("span.a b", any("span.a b")),
        (".foo", any("foo")),
        ("service.name", any("service.name")),
        ("http.method", any("http.method")),
    ];
    for (name, field) in table {
        assert_eq!(parse_field(name), field, "{name}");
    }
}

proptest! {
    #[test]
    fn parser_never_panics(text in r#"[{}()=!~<>&|." a-z0-9\\`:,µ+-]{0,60}"#) {
        let _ = parse(&text, LENGTH_MAX);
        let _ = parse_metrics(&text, LENGTH_MAX);
        let _ = parse_unfinished(&text, LENGTH_MAX);
    }
}

#[test]
fn consecutive_filters_become_one() {
    let tree = |text| super::parse(text, 100).unwrap();
    assert_eq!(
        tree("{.a} | {.b} | {.c || .d} | count() > 1"),
        tree("{.a && .b && (.c || .d)} | count() > 1")
    );
    assert_ne!(tree("{.a} | count() > 1 | {.b}"), tree("{.a && .b} | count() > 1"));
}
