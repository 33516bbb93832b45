//! Runs the `*.test` files of a directory, which are in the format of Prometheus' `promqltest` package.
//!
//! Prints each failure and the score of each file. Exits with 1 if anything fails, and with 2 if it finds no scripts.

#[path = "../tests/queries/runner/mod.rs"]
mod runner;

use std::process::ExitCode;

fn main() -> ExitCode {
    let [directory] = &Vec::from_iter(std::env::args().skip(1))[..] else {
        eprintln!("usage: cargo run -p oteld-promql --example promql_scripts -- DIRECTORY");
        return ExitCode::from(2);
    };
    let reports = match runner::run_directory(directory.as_ref()) {
        Ok(reports) => reports,
        Err(error) => {
            eprintln!("cannot read the scripts in {directory}: {error}");
            return ExitCode::from(2);
        }
    };
    for (file, report) in &reports {
        report.failures.iter().for_each(|failure| println!("{file}:{failure}\n"));
    }
    let mut passed = 0;
    let mut evaluations = 0;
    for (file, report) in &reports {
        println!("{:5} of {:5}  {file}", report.passed, report.evaluations);
        (passed, evaluations) = (passed + report.passed, evaluations + report.evaluations);
    }
    println!("{passed:5} of {evaluations:5}  evaluations passed");
    ExitCode::from(u8::from(reports.values().any(|report| !report.failures.is_empty())))
}
