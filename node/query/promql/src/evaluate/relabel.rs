//! `label_replace` and `label_join`.

use oteld_query_foundation::QueryError;
use oteld_query_foundation::label_value::{check_length, expand};
use oteld_query_foundation::regexp::whole;

use super::super::ast::Node;
use super::{Column, Evaluator, Timeline, merge_duplicates, text};

impl Evaluator<'_> {
    pub(super) fn label_replace(
        &mut self,
        args: &[Node],
        when: &Timeline,
    ) -> Result<Vec<Column>, QueryError> {
        let mut columns = self.vector(&args[0], when)?;
        let target = text(&args[1])?;
        let replacement = text(&args[2])?;
        let source = text(&args[3])?;
        let pattern = text(&args[4])?;
        let regex = whole(pattern).map_err(|_| {
            QueryError::bad(format!("invalid regular expression in label_replace(): {pattern}"))
        })?;
        check_name(target, "label_replace")?;
        for column in &mut columns {
            let Some(captures) = regex.captures(column.labels.get(source)) else { continue };
            let value = expand(&captures, replacement)?;
            self.set_label(&mut column.labels, target, &value)?;
        }
        merge_duplicates(columns)
    }

    pub(super) fn label_join(&mut self, args: &[Node], when: &Timeline) -> Result<Vec<Column>, QueryError> {
        let mut columns = self.vector(&args[0], when)?;
        let target = text(&args[1])?;
        let separator = text(&args[2])?;
        let sources = args[3..].iter().map(text).collect::<Result<Vec<_>, _>>()?;
        check_name(target, "label_join")?;
        for column in &mut columns {
            let values: Vec<&str> = sources.iter().map(|source| column.labels.get(source)).collect();
            let separators = separator.len() * values.len().saturating_sub(1);
            check_length("label_join", separators + values.iter().map(|value| value.len()).sum::<usize>())?;
            let joined = values.join(separator);
            self.set_label(&mut column.labels, target, &joined)?;
        }
        merge_duplicates(columns)
    }
}

pub(super) fn check_name(name: &str, function: &str) -> Result<(), QueryError> {
    if name.is_empty() {
        return Err(QueryError::bad(format!("invalid destination label name in {function}(): {name}")));
    }
    Ok(())
}
