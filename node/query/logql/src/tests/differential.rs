//! Random queries on a real store must equal a model that interprets every stage on every row and evaluates each
//! window separately.

use std::collections::BTreeMap;

use oteld_columnar::scan::Counter;
use oteld_env::Random;
use oteld_query_testing::{
    SHARDS, START, TestStore, UNSPLIT_SHARDS, attributes, expand, padding, pick, stream,
};

use super::super::ast::{LogQuery, RangeAggregation, RangeOp};
use super::super::matcher::CompiledSelector;
use super::super::pipeline::{CompiledUnwrap, ERROR, Pipeline, PipelineOutput};
use super::super::request::Steps;
use super::super::view::StreamView;
use super::*;

const KEYS: &[&str] = &[
    "a",
    "a",
    "a",
    "n",
    "n",
    "n",
    "c",
    "a.b",
    "a_b",
    "level",
    "k8s.pod.name",
    "trace_id",
    "1st",
    "exception.type",
];

const GRAMMAR: &[(&str, &str)] = &[
    (
        "value",
        "x; x; y; 7; 0.5; 2s; true; warn; error; unknown; 10.0.0.1; 00000000000000000000000000000007; ",
    ),
    ("word", "timeout; Timeout; meou; refused; error; 10.0.0.1; x; id-48151623; 481516"),
    ("needle", "X; 7; 0.5; 500; WARN; 00000000000000000000000000000007"),
    ("key", "a; a; n; c; d; a.b; level; service_name"),
    (
        "body",
        r#"{"$key":"$value","$key":7,"a":{"b":"$value"}}; {"$key":"$value","_entry":"$key=$value"};
        $key=$value $key="$word $value"; $word $value $word; $word; {"$key":"$word"; $key="open"#,
    ),
    (
        "label",
        "a; a; a; n; n; c; d; a_b; a_extracted; level; detected_level; service_name; k8s_pod_name; key_1st;
        scope_name; severity_text; severity_number; trace_id; flags; __error__",
    ),
    (
        "filter",
        r#"$label="$value"; $label!="$value"; $label=~"$value|$value"; $label!=""; $label > 1; n <= 0.5;
        n == 7; $label >= 1s; $label < 2KB; $label = ip("10.0.0.0/8"); ($filter or $filter);
        ($filter and $filter); __error__=""; __error_details__=~".*value.*""#,
    ),
    (
        "template",
        "{{.$label}}; d={{.$label}} {{__line__}}; {{ div 14 .$label }}; {{ __timestamp__ | unixEpoch }}",
    ),
    (
        "stage",
        r#"|= "$word"; != "$word"; |= "$word" or "$word"; |~ "(?i)$word"; |~ "$word.*($word|x)"; !~ "$word .";
        | contains("$word"); | !contains("$word"); | contains("$needle"); | !contains("$needle");
        |> "<_>$word<_>"; | $filter; | $filter; | $filter; | $filter; | json; | json; | json d="a.b", a="n"; | logfmt;
        | logfmt --strict; | logfmt --keep-empty; | logfmt c="a"; | unpack; | decolorize; | pattern "<a> <d> <_>";
        | regexp "(?P<n>[0-9]+)(?P<d>s)?"; | line_format "$template"; | label_format c="$template";
        | label_format d=$label; | drop $label; | drop $label="$value"; | keep $label, n, a=~"x|7""#,
    ),
    ("selector", r#"{service_name=~".+"}; {service_name=~".+"}; {service_name="x"}"#),
    ("logs", "$selector; $selector $stage; $selector $stage $stage; $selector $stage $stage $stage $stage"),
    ("errors", r#"| __error__=""; | drop __error__; "#),
    ("range", "[10s]; [3s]; [25s]; [1h]; [14s] offset 4s"),
    ("by", "by ($label); by ($label); by ($label, $label); without (padding, flags)"),
    (
        "unwrapped",
        r#"$logs $errors | unwrap n $range; $logs | unwrap $label | __error__="" $range;
        $logs | unwrap duration(a) | $filter $range"#,
    ),
    ("function", "avg_over_time; min_over_time; first_over_time; last_over_time; stdvar_over_time"),
    (
        "metric",
        "sum $by (count_over_time($logs $errors $range)); sum $by (bytes_over_time($logs $errors $range));
        sum $by (sum_over_time($unwrapped)); max $by (max_over_time($unwrapped)); $function($unwrapped) $by;
        quantile_over_time(0.5, $unwrapped) $by",
    ),
];

async fn dataset(random: &Random) -> (Vec<LogRow>, TestStore) {
    let mut streams: Vec<_> = (0..2 * SHARDS).map(|_| stream(random, KEYS)).collect();
    for stream in streams.iter_mut().step_by(3) {
        let scope = Scope { name: Scope::LOKI_PUSH.into(), ..Scope::default() };
        *stream = row_of((*stream.resource).clone(), scope, LogRecord::default(), 0).stream;
    }
    let row = |ordinal: u32| {
        // The first pages overlap no other source in time.
        let seconds = if ordinal % SHARDS < UNSPLIT_SHARDS { 0..30 } else { 30..100 };
        let mut record = LogRecord {
            time_unix_nano: START + random.in_range(seconds) * SECOND,
            severity_number: if ordinal % SHARDS < 8 { 9 } else { pick(random, &[0, 0, 13, 17, 99]) },
            severity_text: pick(random, &["", "", "", "Warning", "x"]).into(),
            body: match random.in_range(0..50) {
                0 => AnyValue::KeyValues(attributes(random, KEYS, 3)),
                _ => expand(random, GRAMMAR, "$body").into(),
            },
            attributes: attributes(random, KEYS, 3),
            trace_id: pick(random, &[0_u128, 0, 0, 0, 1, 2, 3, 7]).to_be_bytes(),
            flags: pick(random, &[0, 7]),
            ..LogRecord::default()
        };
        record.attributes.0.push(padding(random));
        LogRow {
            stream: streams[ordinal as usize % streams.len()].clone(),
            request: RequestId(1),
            ordinal,
            record,
        }
    };
    let rows: Vec<LogRow> = (0..400).map(row).collect();
    let chunks = rows.iter().map(|row| (Shard(row.ordinal % SHARDS), Rows::Logs(vec![row.clone()])));
    let store = TestStore::open(Some(LEVEL_CLASSIFIER)).await.fill(random, chunks).await;
    (rows, store)
}

fn interpret<'a>(rows: &'a [LogRow], query: &LogQuery) -> Vec<(u64, u32, PipelineOutput<'a>)> {
    interpret_with(rows, &query.selector, &Pipeline::new(&query.stages).unwrap())
}

fn interpret_with<'a>(
    rows: &'a [LogRow],
    selector: &[Matcher],
    pipeline: &Pipeline,
) -> Vec<(u64, u32, PipelineOutput<'a>)> {
    let selector = CompiledSelector::new(selector).unwrap();
    let output = |row: &'a LogRow| {
        let view = Some(StreamView::new(&row.stream)).filter(|view| selector.matches(view))?;
        Some((row.record.time_unix_nano, row.ordinal, pipeline.run_unfiltered(row, &view)?))
    };
    rows.iter().filter_map(output).collect()
}

/// Returns the value of each series at each step, or `None` if a row in a window has a fatal error.
fn model(rows: &[LogRow], range: &RangeAggregation, steps: Steps) -> Option<BTreeMap<(Labels, u64), f64>> {
    let grouping = range.grouping.as_ref().unwrap();
    let mut windows = BTreeMap::<_, Vec<(u64, f64)>>::new();
    let unwrap = CompiledUnwrap::of_range(range).unwrap();
    let outputs = interpret_with(rows, &range.query.selector, &Pipeline::of_range(range).unwrap());
    let reads_errors = !grouping.without
        && pipeline::referenced_labels(&range.query.stages, range.unwrap.as_ref()).unwrap().contains(ERROR);
    for (time, ordinal, PipelineOutput { line, mut labels }) in outputs {
        let row =
            rows.iter().find(|row| (row.record.time_unix_nano, row.ordinal) == (time, ordinal)).unwrap();
        let Some(value) =
            unwrap.as_ref().map_or(Some(line.len() as f64), |unwrap| unwrap.sample(&mut labels, row))
        else {
            continue;
        };
        let mut group = labels.all();
        group.retain(|name, _| grouping.labels.contains(name) != grouping.without);
        let time = time + range.offset_nanos as u64;
        let ends = (0..steps.count() as u32).map(|step| steps.time_unix_nano(step));
        for end in ends.filter(|end| end - range.range_nanos < time && time <= *end) {
            if labels.get(ERROR).is_some_and(|error| !(reads_errors && error.ends_with("ParserErr")))
                && !grouping.labels.iter().any(|label| label == ERROR)
            {
                return None;
            }
            windows.entry((group.clone(), end)).or_default().push((time, value));
        }
    }
    Some(windows.into_iter().map(|(key, samples)| (key, aggregate(range.op, samples))).collect())
}

fn aggregate(op: RangeOp, mut samples: Vec<(u64, f64)>) -> f64 {
    samples.sort_by(|a, b| a.1.total_cmp(&b.1));
    if matches!(op, RangeOp::First | RangeOp::Last) {
        samples.sort_by_key(|(time, _)| *time);
    }
    let values: Vec<f64> = samples.into_iter().map(|(_, value)| value).collect();
    let len = values.len();
    let sum = values.iter().sum::<f64>();
    match op {
        RangeOp::Count => len as f64,
        RangeOp::Bytes | RangeOp::Sum => sum,
        RangeOp::Avg => sum / len as f64,
        RangeOp::Min | RangeOp::First => values[0],
        RangeOp::Max | RangeOp::Last => values[len - 1],
        RangeOp::Quantile => values[len / 2].midpoint(values[(len - 1) / 2]),
        RangeOp::StdVar => values.iter().map(|value| (value - sum / len as f64).powi(2) / len as f64).sum(),
        op => unreachable!("{op:?} is not in the grammar"),
    }
}

fn random_plan(random: &Random, rule: &str) -> (String, Plan) {
    let text = expand(random, GRAMMAR, rule);
    let start = START / SECOND;
    let limit = pick(random, &[3, 40]);
    let direction = pick(random, &[Direction::Forward, Direction::Backward]);
    let parameters =
        QueryParameters { limit, direction, ..range(start + 20, start + 90, pick(random, &[10, 100])) };
    let plan = plan(&text, parameters, &Limits::default()).expect(&text);
    let formatted = format_query(&text, usize::MAX).unwrap();
    assert_eq!(parse(&formatted, usize::MAX).ok(), parse(&text, usize::MAX).ok(), "{formatted}");
    (text, plan)
}

pub(super) fn execute(
    store: &TestStore,
    plan: &Plan,
    budget: &ScanBudget,
) -> Result<QueryResult, QueryError> {
    match plan {
        Plan::Entries(request) => {
            let replies: Result<_, _> =
                store.on_partitions(budget, |context| leaf::entries(context, request));
            request.finish(replies?, budget)
        }
        Plan::Metric(plan) => {
            let replies: Result<_, _> =
                store.on_partitions(budget, |context| leaf::samples(context, &plan.request));
            plan.finish(replies?, &Limits::default(), budget)
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_queries_equal_the_model() {
    let random = &Random::from_seed(1);
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    let (rows, store) = dataset(random).await;
    for _ in 0..1000 {
        let (text, plan) = random_plan(random, "$logs $stage");
        let (Plan::Entries(request), Ok(QueryResult::Entries(entries))) =
            (&plan, execute(&store, &plan, &budget))
        else {
            panic!("{text}");
        };
        let expected = interpret(&rows, &request.query).into_iter().map(|(time, ordinal, _)| (time, ordinal));
        let mut expected: Vec<_> =
            expected.filter(|(time, _)| request.time_unix_nano.contains(time)).collect();
        expected.sort_by(|a, b| if request.direction == Direction::Forward { a.cmp(b) } else { b.cmp(a) });
        expected.truncate(request.limit);
        assert_eq!(
            entries.iter().map(|entry| (entry.time_unix_nano, entry.key.1)).collect::<Vec<_>>(),
            expected,
            "{text}"
        );
        non_empty += usize::from(!entries.is_empty());
    }
    assert!(non_empty > 500, "only {non_empty} results are non-empty");
    assert!(
        budget.profile().count(Counter::IndexBytes) > 0
            && budget.profile().count(Counter::PagesPruned) > 5000
    );
}

/// Asserts that a metric query equals the model, and returns whether it has series.
pub(super) fn check_metric_query(
    text: &str,
    plan: &Plan,
    rows: &[LogRow],
    store: &TestStore,
    budget: &ScanBudget,
) -> bool {
    let Plan::Metric(MetricPlan { request, .. }) = plan else { panic!("{text}") };
    match (model(rows, &request.ranges[0], request.steps), execute(store, plan, budget)) {
        (None, Err(error)) => assert!(error.message.starts_with("pipeline error"), "{text}: {error}"),
        (Some(mut expected), Ok(QueryResult::Matrix(series))) => {
            let has_series = !series.is_empty();
            for Samples { labels, values } in series {
                for (time, value) in values {
                    let model = expected.remove(&(labels.clone(), time)).unwrap_or(f64::NAN);
                    assert!(
                        (value - model).abs() <= 1e-9 * model.abs(),
                        "{text}: {labels:?}: {value} != {model}"
                    );
                }
            }
            assert_eq!(expected.first_key_value(), None, "{text}");
            return has_series;
        }
        (_, result) => panic!("{text}: only one side failed: {:?}", result.err()),
    }
    false
}

#[tokio::test(flavor = "multi_thread")]
async fn metric_queries_equal_the_model() {
    let random = &Random::from_seed(2);
    let budget = ScanBudget::unlimited();
    let mut non_empty = 0;
    let (rows, store) = dataset(random).await;
    for _ in 0..1000 {
        let (text, plan) = random_plan(random, "$metric");
        non_empty += usize::from(check_metric_query(&text, &plan, &rows, &store, &budget));
    }
    assert!(non_empty > 500, "only {non_empty} results are non-empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_equal_the_model() {
    let (rows, store) = dataset(&Random::from_seed(3)).await;
    let query =
        LogQuery { selector: parse_selector(r#"{service_name=~"x|y"}"#, 99).unwrap(), stages: Vec::new() };
    for time_unix_nano in [0..u64::MAX, START + 20 * SECOND..START + 90 * SECOND] {
        let mut expected = BTreeMap::<Labels, (u64, u64)>::new();
        for (.., output) in interpret(&rows, &query).iter().filter(|(time, ..)| time_unix_nano.contains(time))
        {
            let volume = expected.entry((*output.labels.stream).clone()).or_default();
            *volume = (volume.0 + 1, volume.1 + output.line.len() as u64);
        }
        let request = VolumesRequest { selector: query.selector.clone(), time_unix_nano };
        let mut found = BTreeMap::new();
        for reply in store
            .on_partitions::<_, Vec<_>>(&ScanBudget::unlimited(), |context| leaf::volumes(context, &request))
        {
            for StreamVolume { labels, entries, bytes } in reply.unwrap() {
                let volume = found.entry(labels).or_insert((0, 0));
                *volume = (volume.0 + entries, volume.1 + bytes);
            }
        }
        assert_eq!(found, expected);
    }
}

#[test]
fn plans_keep_only_the_stages_and_fields_in_use() {
    for (query, expected) in [
        (r#"{a="b"} | json | logfmt | line_format "{{.x}}""#, "limit"),
        (r#"{a="b"} | json | x="1" |= "y""#, "filter(line) | json(x) | filter(x) | limit"),
        (r#"sum(rate({a="b"} | json [1m]))"#, "aggregate"),
        (r#"sum by (x) (rate({a="b"} | json y | drop __error__ [1m]))"#, "drop(__error__) | aggregate"),
        (r#"sum by (x) (rate({a="b"} | json [1m]))"#, "json(__error__, x) | aggregate"),
        (r#"rate({a="b"} |= "y" | json [1m])"#, "filter(line) | run the pipeline row by row"),
    ] {
        let budget = &ScanBudget::unlimited();
        let limits = &Limits::default();
        let context = LeafContext {
            scan: &RowSet::default(),
            tenant: Tenant::default(),
            shards: Arc::default(),
            budget,
            limits,
        };
        match plan(query, range(0, 60, 60), limits).unwrap() {
            Plan::Entries(request) => drop(leaf::entries(&context, &request).unwrap()),
            Plan::Metric(plan) => drop(leaf::samples(&context, &plan.request).unwrap()),
        }
        let plan = budget.profile().plan().concat();
        assert!(plan.starts_with(&format!("select streams | {expected}")), "{query}: {plan}");
    }
}
