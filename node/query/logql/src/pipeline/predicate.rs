//! Predicate pushdown: derives the predicate by which a scan prunes pages from the filters of a pipeline.

use oteld_columnar::scan::{KeyPattern, Predicate, ValueTest};
use oteld_query_foundation::subquery;

use super::super::ast::{CompareOp, Quantity};
use super::super::level;
use super::super::selector::StreamSelector;
use super::super::view::{EXTRACTED, LEVEL, label_or_metadata_field, may_become};
use super::contains::CompiledContains;
use super::filter::CompiledFilter;
use super::{CompiledStage, CompiledUnwrap, Pipeline};

impl Pipeline {
    /// Returns a predicate that holds for every stored record that passes the selector, stages and `unwrap`.
    pub(in super::super) fn predicate<'a>(
        &'a self,
        selector: &'a StreamSelector<'_>,
        unwrap: Option<&'a CompiledUnwrap>,
    ) -> Predicate<'a> {
        let filters = self.stages.iter().enumerate().map(|(index, stage)| {
            let earlier = &self.stages[..index];
            match stage {
                CompiledStage::Line(filter) if !earlier.iter().any(CompiledStage::writes_line) => {
                    Predicate::Body(filter.body_filter())
                }
                CompiledStage::Filter(filter) => Pushdown { selector, earlier }.filter(filter),
                _ => Predicate::True,
            }
        });
        let last = Pushdown { selector, earlier: &self.stages };
        let unwrapped = unwrap.map(|unwrap| last.label(&unwrap.label, ValueTest::Exists, |_| true));
        let contains = self.contains.iter().map(CompiledContains::predicate);
        Predicate::all(filters.chain(contains).chain(unwrapped).chain([selector.predicate()]))
    }
}

#[derive(Clone, Copy)]
struct Pushdown<'a, 'b> {
    selector: &'a StreamSelector<'b>,
    /// The stages that precede the filter.
    earlier: &'a [CompiledStage],
}

impl<'a> Pushdown<'a, '_> {
    fn filter(self, filter: &'a CompiledFilter) -> Predicate<'a> {
        match filter {
            CompiledFilter::Any => Predicate::True,
            CompiledFilter::Matches(matcher) if matcher.matches("") => Predicate::True,
            CompiledFilter::Matches(matcher) => {
                self.label(&matcher.name, matcher.value_test(), |value| matcher.matches(value))
            }
            CompiledFilter::Compare { name, op, value: Quantity::Number(number) } => {
                let test = match op {
                    CompareOp::Equal => ValueTest::Range(*number..=*number),
                    CompareOp::NotEqual => ValueTest::Exists,
                    CompareOp::Greater | CompareOp::GreaterOrEqual => {
                        ValueTest::Range(*number..=f64::INFINITY)
                    }
                    CompareOp::Less | CompareOp::LessOrEqual => ValueTest::Range(f64::NEG_INFINITY..=*number),
                };
                self.label(name, test, |_| true)
            }
            CompiledFilter::Compare { name, .. } | CompiledFilter::Ip { name, .. } => {
                self.label(name, ValueTest::Exists, |_| true)
            }
            CompiledFilter::InTraces { name, ids } => {
                let field = (name == "trace_id").then(|| subquery::predicate(ids));
                self.label_or_field(name, ValueTest::Exists, field, |_| true)
            }
            CompiledFilter::Element(filter) => match &*filter.test {
                _ if filter.negative => Predicate::True,
                CompiledFilter::Matches(matcher) if !matcher.matches("") => {
                    self.label(&matcher.name, matcher.value_test(), |value| {
                        value.starts_with('[') || matcher.matches(value)
                    })
                }
                test => self.filter(test),
            },
            CompiledFilter::And(parts) => Predicate::all(parts.iter().map(|part| self.filter(part))),
            CompiledFilter::Or(parts) => Predicate::any(parts.iter().map(|part| self.filter(part))),
        }
    }

    /// Requires the label `name` with a value that passes `test` and `matches`. The label can come from an
    /// attribute, a record field or the stream.
    fn label(self, name: &'a str, test: ValueTest<'a>, matches: impl Fn(&str) -> bool + 'a) -> Predicate<'a> {
        let field = match (name, &test) {
            ("trace_id", ValueTest::Equals(id)) => Some(Predicate::TraceIds(
                u128::from_str_radix(id, 16).map(u128::to_be_bytes).into_iter().collect(),
            )),
            _ => None,
        };
        self.label_or_field(name, test, field, matches)
    }

    /// Same as [`Self::label`]. If `field` is set, it is the condition on the record field of that name.
    fn label_or_field(
        self,
        name: &'a str,
        test: ValueTest<'a>,
        field: Option<Predicate<'a>>,
        matches: impl Fn(&str) -> bool + 'a,
    ) -> Predicate<'a> {
        if name.starts_with("__") || name.contains(EXTRACTED) {
            return Predicate::True;
        }
        let parsed = self.parsed(name, &test);
        let mut sources = match (name, field) {
            (_, Some(field)) => vec![field],
            (LEVEL, _) => {
                // Without a valid severity number, the level comes from the labels or the line.
                let numbers =
                    (0..=u8::MAX).filter(|number| level::of_severity_number(*number).is_none_or(&matches));
                let numbers: Vec<u8> = numbers.collect();
                numbers
                    .chunk_by(|a, b| a + 1 == *b)
                    .map(|run| Predicate::Level(run[0]..=run[run.len() - 1]))
                    .collect()
            }
            ("dropped_attributes_count" | "event_name" | "flags" | "observed_timestamp", _)
            | ("severity_number" | "severity_text" | "span_id" | "trace_id", _) => return Predicate::True,
            _ => Vec::new(),
        };
        sources.extend(parsed);
        sources.push(Predicate::Attribute(KeyPattern { name, matches: may_become }, test));
        sources.push(Predicate::streams(format!("label {name}"), move |streams| {
            let values = streams.field(label_or_metadata_field(name));
            let mask = values.map(|value| value.is_some_and(|value| matches(&value.text())));
            self.selector.select_among(streams, mask)
        }));
        Predicate::any(sources)
    }

    /// Returns the condition under which an earlier stage gives the label `name` a value that passes `test`; `None` if no
    /// stage can.
    fn parsed(self, name: &str, test: &ValueTest<'a>) -> Option<Predicate<'a>> {
        let last_writer = self.earlier.iter().rposition(|stage| stage.may_write(name))?;
        let keeps_to_body = |stage: &CompiledStage| {
            !stage.writes_line() && (matches!(stage, CompiledStage::Parser(_)) || !stage.may_write(name))
        };
        Some(match test {
            ValueTest::Equals(value) if self.earlier[..=last_writer].iter().all(keeps_to_body) => {
                Predicate::ParsedValue(value)
            }
            _ => Predicate::True,
        })
    }
}
