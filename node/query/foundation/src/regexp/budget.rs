//! Limits the regular expressions of one query while it is parsed.
//!
//! A few bytes of a pattern can compile to a megabyte, and a query holds all its expressions at once, on the front and on each
//! storage node. They exist before the query has a memory budget, so their sum has a limit of its own.

use std::cell::Cell;

use super::{Regex, SHORT_TEXT_BYTES_MAX};
use crate::{QueryError, QueryErrorKind};

/// Maximum number of regular expressions in a query.
const EXPRESSIONS_MAX: usize = 256;

/// Maximum size of the automata of those that have a counted repetition or a Unicode class, or that follow
/// [`SHORT_TEXT_BYTES_MAX`] of patterns. The others take at most some hundred bytes for each of their bytes.
pub(super) const COMPILED_BYTES_MAX: usize = 16 << 20;

/// The expressions of a query so far.
#[derive(Clone, Copy, Default)]
struct Usage {
    pattern_bytes: usize,
    /// What counts towards [`COMPILED_BYTES_MAX`].
    compiled_bytes: usize,
}

thread_local! {
    /// The usage of the query that this thread parses; `None` if it parses none.
    static USAGE: Cell<Option<Usage>> = const { Cell::new(None) };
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
        let enclosing = USAGE.get();
        USAGE.set(Some(enclosing.unwrap_or_default()));
        Budget { is_outermost: enclosing.is_none() }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        if self.is_outermost {
            USAGE.set(None);
        }
    }
}

/// Charges a Go `pattern`, which translates to `syntax`, to the query that this thread parses, if there is one.
pub(super) fn charge(pattern: &str, syntax: &str) -> Result<(), QueryError> {
    let Some(mut usage) = USAGE.get() else { return Ok(()) };
    usage.pattern_bytes += pattern.len();
    let may_expand = ["{", r"\p", r"\P"].iter().any(|marker| pattern.contains(marker));
    if may_expand || usage.pattern_bytes > SHORT_TEXT_BYTES_MAX {
        // The caller reports why an expression does not compile. The attempt took time as well.
        usage.compiled_bytes +=
            Regex::new(syntax).map_or(COMPILED_BYTES_MAX / 4, |regex| regex.memory_bytes());
    }
    USAGE.set(Some(usage));
    if usage.compiled_bytes <= COMPILED_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the regular expressions of the query compile to more than {} MiB: shorten them, or use fewer counted repetitions \
         and Unicode classes",
        COMPILED_BYTES_MAX >> 20
    );
    Err(QueryError::new(QueryErrorKind::Limit, message))
}
