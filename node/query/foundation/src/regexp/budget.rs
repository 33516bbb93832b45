//! Limits the regular expressions of one query while it is parsed.
//!
//! A few bytes of a pattern can compile to a megabyte, and a query holds all its expressions at once, on the front and on each
//! storage node. They exist before the query has a memory budget, so their sum has a limit of its own.

use std::cell::Cell;

use super::Regex;
use crate::{QueryError, QueryErrorKind};

/// Maximum number of regular expressions in a query.
const EXPRESSIONS_MAX: usize = 256;

/// Maximum size of the automata of those that have a counted repetition or a Unicode class. The others take at most some
/// hundred bytes for each byte of the query.
const COMPILED_BYTES_MAX: usize = 16 << 20;

thread_local! {
    /// What the query that this thread parses has used of [`COMPILED_BYTES_MAX`]; `None` if it parses none.
    static COMPILED_BYTES: Cell<Option<usize>> = const { Cell::new(None) };
}

/// While this exists, the expressions that its thread translates count as those of one query. A parser holds it, so that none
/// of its functions can omit the charge.
#[must_use]
pub struct Budget {
    /// False if a caller already holds the budget.
    is_outermost: bool,
}

impl Budget {
    /// # Errors
    /// [`QueryErrorKind::Limit`] if the text of the query has too many regular expressions.
    pub fn of_query(query: &str) -> Result<Self, QueryError> {
        let operators = ["=~", "!~", "|~", "contains("];
        let count: usize = operators.iter().map(|operator| query.matches(operator).count()).sum();
        if count > EXPRESSIONS_MAX {
            let message =
                format!("the query has {count} regular expressions, the limit is {EXPRESSIONS_MAX}");
            return Err(QueryError::new(QueryErrorKind::Limit, message));
        }
        Ok(Budget::enter())
    }

    /// Same as [`Budget::of_query`], for the validation of a query that was already parsed.
    pub fn enter() -> Self {
        let enclosing = COMPILED_BYTES.get();
        COMPILED_BYTES.set(enclosing.or(Some(0)));
        Budget { is_outermost: enclosing.is_none() }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        if self.is_outermost {
            COMPILED_BYTES.set(None);
        }
    }
}

/// Charges a Go `pattern`, which translates to `syntax`, to the query that this thread parses, if there is one.
pub(super) fn charge(pattern: &str, syntax: &str) -> Result<(), QueryError> {
    let may_expand = ["{", r"\p", r"\P"].iter().any(|marker| pattern.contains(marker));
    let Some(earlier) = COMPILED_BYTES.get().filter(|_| may_expand) else { return Ok(()) };
    // The caller reports why an expression does not compile. The attempt took time as well.
    let bytes = earlier + Regex::new(syntax).map_or(COMPILED_BYTES_MAX / 4, |regex| regex.memory_bytes());
    COMPILED_BYTES.set(Some(bytes));
    if bytes <= COMPILED_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the regular expressions of the query compile to more than {} MiB: use fewer counted repetitions and Unicode classes",
        COMPILED_BYTES_MAX >> 20
    );
    Err(QueryError::new(QueryErrorKind::Limit, message))
}
