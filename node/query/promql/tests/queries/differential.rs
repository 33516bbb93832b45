//! Differential tests: results from the store's columnar scans must equal results from a plain list of the
//! same rows.

use oteld_columnar::model::Window;
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_promql::leaf::leaf;
use oteld_promql::{Execution, Plan, Timeline};
use oteld_query_foundation::Limits;
use oteld_query_testing::{Differential, START};

const END: u64 = START + Window::NANOS;
const SEEDS: u64 = 24;

#[tokio::test(flavor = "multi_thread")]
async fn metric_samples_match_the_reference() {
    let queries = [
        r#"{__name__=~".+"}"#,
        r#"{a!="", __name__=~".*a.*"}"#,
        r#"rate({__name__=~".+_total"}[20m])"#,
        r#"sum by (a) (rate({__name__=~".+_total"}[20m])) / count(last_over_time({__name__=~".+_total"}[1h]))"#,
        r#"max without (a) ({__name__=~".*a.*"})"#,
    ];
    for seed in 0..SEEDS {
        let both = Differential::new(&Random::from_seed(seed)).await;
        let millis = |nanos: u64| (nanos / 1_000_000) as i64;
        let timeline = Timeline { start_ms: millis(START), end_ms: millis(END), step_ms: 600_000 };
        for query in queries {
            let limits = Limits::default();
            let plan = Plan::range(query, timeline, 300_000, &limits).unwrap();
            for plan in [plan.clone().without_push_down(), plan] {
                let answers = [0, 1].map(|side| {
                    let mut execution = Execution::new(plan.clone());
                    loop {
                        let reply = both.query(leaf, &execution.request().unwrap())[side].clone();
                        let answer = execution.advance(vec![reply], &limits, &ScanBudget::unlimited());
                        if let Some(answer) = answer.transpose() {
                            // Compare as text so that NaNs are equal.
                            break format!("{answer:?}");
                        }
                    }
                });
                assert_eq!(answers[0], answers[1], "{query} of seed {seed}");
            }
        }
    }
}
