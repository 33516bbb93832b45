//! Runs the scripts in `scripts/`, and checks that the runner detects wrong results.

use super::runner::{run, run_directory};

#[test]
fn all_scripts_pass() {
    let reports =
        run_directory(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/queries/scripts").as_ref()).unwrap();
    let failures = reports
        .iter()
        .flat_map(|(file, report)| report.failures.iter().map(move |text| format!("{file}:{text}\n")));
    let failures: String = failures.collect();
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn the_runner_detects_each_kind_of_difference() {
    // A query, a correct expectation and a wrong one. Semicolons separate lines.
    let cases = [
        ("a", "a 1.000001", "a 1.00001"),
        ("a", "a 1", "{} 1"),
        ("a", "a 1", ""),
        ("a", "a 1", "a 1; b 2"),
        ("a / 0", "{} Inf", "{} 1e308"),
        ("1", "1", "{} 1"),
        ("'s'", "expect string `s`", "expect string `t`"),
        ("h", "h {{count:1 buckets:[1]}}", "h {{count:1 buckets:[1] offset:1}}"),
        ("h", "h {{count:1 buckets:[1]}}", "h {{count:1 buckets:[1] counter_reset_hint:gauge}}"),
        ("sort({__name__=~'a|b'})", "expect ordered; a 1; b 2", "expect ordered; b 2; a 1"),
        ("a", "a 1", "expect fail"),
        ("topk(NaN, a)", "expect fail regex: NaN", "expect fail msg: NaN"),
        ("h + 1", "expect info", "expect no_info"),
        ("h + 1", "expect no_warn", "expect warn"),
        ("h + 1 or h - 1", "expect info regex: float", "expect info regex: - float"),
    ];
    for (query, correct, wrong) in cases {
        let score = |expected: &str| {
            let data = "load 1m; a 1; b 2; h {{count:1 buckets:[1]}}";
            let report = run(&format!("{data};; eval instant at 0 {query}; {expected}").replace(';', "\n"));
            (report.passed, report.failures.len(), report.evaluations)
        };
        assert_eq!([score(correct), score(wrong)], [(1, 0, 1), (0, 1, 1)], "{query}: {wrong}");
    }
    assert_eq!(run("load 1m\na ?\n\neval instant at 0 a").failures.len(), 2);
    assert_eq!(run("eval instant at 0 unknown()\nexpect fail").passed, 0);
}
