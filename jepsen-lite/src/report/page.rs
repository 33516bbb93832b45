//! Assembles the HTML page: verdict, item timelines and event table, with inline CSS.

use super::ReportData;
use super::markup::text;
use crate::checker::ItemRef;
use crate::verdict::Verdict;

const STYLE: &str = include_str!("page.css");

/// Content Security Policy that blocks scripts and network access, in case escaping ever fails.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'";

pub(super) fn render(verdict: &Verdict, story: ReportData) -> String {
    let ReportData { start, mut timetable, lives } = story;
    timetable.violations(&verdict.violations, lives.keys());
    let mut stories = String::new();
    for (place, (item, life)) in lives.iter().enumerate() {
        let ItemRef { signal, writer, sequence } = item;
        stories.push_str(&format!(
            "<h2 id=\"story-{place}\">Timeline of {} item {sequence} of writer {writer}</h2>\n{}\n",
            signal.name(),
            life.render(*item, &timetable, &start)
        ));
    }
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{POLICY}\">\n\
         <title>jepsen-lite: seed {}</title>\n<style>{STYLE}</style></head>\n<body>\
         <h1 class=\"{result}\">{result}</h1>\n<pre>{}</pre>\n<p>Tested: {}. Reproduce with:</p>\n<pre>{}</pre>\n\
         {stories}<h2>Event timeline</h2>\n{}\n</body></html>\n",
        start.seed,
        text(&verdict.to_string()),
        text(&start.tested),
        text(&start.command),
        timetable.render(),
        result = verdict.result,
    )
}
