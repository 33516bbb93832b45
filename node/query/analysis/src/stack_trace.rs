//! Finds the exception and its root cause in the text of a stack trace.
//!
//! The formats are those of the JVM, .NET, Node.js, Python, Ruby, PHP and Rust's `anyhow`. Go needs none, because the
//! message of a wrapped error includes its causes.

use std::fmt;

const PYTHON_HEADER: &str = "Traceback (most recent call last):";
/// The lines between the tracebacks of chained exceptions.
const PYTHON_SEPARATORS: [&str; 2] = [
    "The above exception was the direct cause of the following exception:",
    "During handling of the above exception, another exception occurred:",
];
const DOTNET_ARROW: &str = " ---> ";

/// The type and the first line of the message of an exception. Either can be empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Exception<'a> {
    pub name: &'a str,
    pub message: &'a str,
}

impl<'a> Exception<'a> {
    /// Parses `Type: message`, `Type` or `message`.
    fn parse(line: &'a str) -> Self {
        let line = line.trim();
        let (name, message) = line.split_once(": ").unwrap_or((line.trim_end_matches(':'), ""));
        // .NET and Node.js add an error code to some types.
        let has_code = |(_, code): &(&str, &str)| code.starts_with(['(', '[']) && code.ends_with([')', ']']);
        let name = name.split_once(' ').filter(has_code).map_or(name, |(name, _)| name);
        let is_type = (name.contains(char::is_uppercase) || (name.contains('.') && name.ends_with("error")))
            && name.chars().all(|character| character.is_alphanumeric() || "._$+`<>\\".contains(character));
        if is_type { Exception { name, message } } else { Exception { name: "", message: line } }
    }

    /// Returns whether the name tells an exception from another line with a colon.
    fn has_usual_name(&self) -> bool {
        self.name.contains('.') || ["Exception", "Error"].iter().any(|suffix| self.name.ends_with(suffix))
    }
}

impl fmt::Display for Exception<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.name.is_empty() || self.message.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.name, self.message)
    }
}

/// The two ends of a chain of exceptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StackTrace<'a> {
    /// The outermost exception; `None` if the text has no stack trace.
    pub thrown: Option<Exception<'a>>,
    /// The innermost exception; `None` unless another one wraps it.
    pub root_cause: Option<Exception<'a>>,
}

impl<'a> StackTrace<'a> {
    /// Parses a stack trace, which may follow a log message. Takes linear time, and accepts any text.
    pub(super) fn parse(text: &'a str) -> Self {
        if !text.contains('\n') {
            return StackTrace::default();
        }
        python_group(text)
            .or_else(|| python(text))
            .or_else(|| php(text))
            .or_else(|| ruby(text))
            .unwrap_or_else(|| outermost_first(text))
    }
}

fn is_indented(line: &str) -> bool {
    line.starts_with([' ', '\t'])
}

/// Python prints the root cause first, and each exception after its frames.
fn python(text: &str) -> Option<StackTrace<'_>> {
    fn exception(section: &str) -> Option<Exception<'_>> {
        let is_exception = |line: &&str| !line.is_empty() && !is_indented(line);
        let line = match section.split_once(PYTHON_HEADER) {
            Some((_, frames)) => frames.lines().find(is_exception),
            // A cause that was never raised has no frames.
            None => section.lines().rfind(is_exception),
        };
        line.map(Exception::parse)
    }
    let last = text.rfind(PYTHON_HEADER)?;
    let first_separator = PYTHON_SEPARATORS.iter().filter_map(|separator| text.find(separator)).min();
    let root_cause = first_separator.and_then(|end| exception(&text[..end]));
    Some(StackTrace { thrown: exception(&text[last..]), root_cause })
}

/// Python draws a box around an exception group, and lists its members within. The first stands for all.
fn python_group(text: &str) -> Option<StackTrace<'_>> {
    let (_, group) = text.split_once("+ Exception Group Traceback")?;
    let lines = group.lines().filter_map(|line| line.trim_start().strip_prefix("| "));
    let lines = lines.filter(|line| !is_indented(line) && !line.ends_with(PYTHON_HEADER));
    let mut exceptions = lines.map(Exception::parse).filter(|exception| !exception.name.is_empty());
    let outermost = exceptions.next()?;
    let wrapper = group.find(&format!("\n{PYTHON_HEADER}")).and_then(|start| python(&group[start..])?.thrown);
    let root_cause = exceptions.find(|member| !member.name.ends_with("Group"));
    Some(StackTrace { thrown: wrapper.or(Some(outermost)), root_cause })
}

/// PHP prints the root cause first, and `Next` before each exception that wraps it.
fn php(text: &str) -> Option<StackTrace<'_>> {
    fn exception(line: &str) -> Exception<'_> {
        let line = line.split_once("Uncaught ").map_or(line, |(_, rest)| rest);
        Exception::parse(line.rsplit_once(" in /").map_or(line, |(without_file, _)| without_file))
    }
    let mut lines = text.split_once("\nStack trace:\n#0")?.0.lines().rev().map(exception);
    // A message can have several lines.
    let first = lines.clone().find(Exception::has_usual_name).or_else(|| lines.next())?;
    let wrapper = text.lines().rev().find_map(|line| line.strip_prefix("Next ")).map(exception);
    Some(StackTrace { thrown: wrapper.or(Some(first)), root_cause: wrapper.and(Some(first)) })
}

/// Ruby prints each exception as `file:line:in 'method': message (Type)`, the outermost first.
fn ruby(text: &str) -> Option<StackTrace<'_>> {
    let mut exceptions = text.lines().filter(|line| !is_indented(line)).filter_map(|line| {
        let (_, description) = line.split_once(":in ")?.1.split_once("': ")?;
        let (message, name) = description.strip_suffix(')')?.rsplit_once(" (")?;
        Some(Exception { name, message })
    });
    Some(StackTrace { thrown: Some(exceptions.next()?), root_cause: exceptions.next_back() })
}

/// The other formats print the outermost exception before its frames, and mark each cause.
fn outermost_first(text: &str) -> StackTrace<'_> {
    let is_frame = |line: &str| is_indented(line) && line.trim_start().starts_with("at ");
    let mut trace = StackTrace::default();
    let mut wrapper = None;
    let mut has_frames = false;
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if is_frame(line) {
            has_frames = true;
        } else if line == "Caused by:" {
            // `anyhow` lists the causes below, and numbers them if there are several.
            let mut message = lines.peek().map(|line| line.trim());
            while let Some(cause) = lines.next_if(|line| is_indented(line)) {
                let numbered =
                    cause.trim().split_once(": ").filter(|(index, _)| index.parse::<u32>().is_ok());
                message = numbered.map(|(_, message)| message).or(message);
            }
            trace.root_cause = message.map(|message| Exception { name: "", message });
        } else if line.trim() == "[errors]: [" {
            // The first member of an `AggregateError` of Node.js.
            trace.root_cause = lines.next().map(Exception::parse);
        } else if let Some(outer) = line.strip_prefix("Wrapped by: ") {
            wrapper = Some(Exception::parse(outer));
        } else {
            trace.root_cause = cause(line).map(Exception::parse).or(trace.root_cause);
            if !has_frames {
                trace.thrown = header(line).or(trace.thrown);
            }
        }
    }
    trace.thrown = trace.thrown.filter(|_| has_frames);
    // Logback can print the chain in reverse.
    if wrapper.is_some() { StackTrace { thrown: wrapper, root_cause: trace.thrown } } else { trace }
}

/// Returns the exception of a line that precedes the first frame.
fn header(line: &str) -> Option<Exception<'_>> {
    // The console logger of .NET indents whole records.
    let is_header = |line: &&str| !is_indented(line) || Exception::parse(line).name.ends_with("Exception");
    let line = line.split(DOTNET_ARROW).next().filter(is_header)?;
    let uncaught = line.strip_prefix("Exception in thread \"").and_then(|rest| rest.split_once("\" "));
    let line = uncaught.map_or(line.trim_start_matches("Unhandled exception. "), |(_, rest)| rest);
    Some(Exception::parse(line)).filter(Exception::has_usual_name)
}

/// Returns the last cause that a line marks. The JVM indents the causes of suppressed exceptions, which do not count.
fn cause(line: &str) -> Option<&str> {
    let of_jvm = ["Caused by: ", "caused by: "].iter().find_map(|marker| line.strip_prefix(marker));
    let of_node = || line.trim_start().strip_prefix("[cause]: ");
    let is_exception = |inner: &&str| Exception::parse(inner).has_usual_name();
    let of_dotnet = || line.rsplit_once(DOTNET_ARROW).map(|(_, inner)| inner).filter(is_exception);
    of_jvm.or_else(of_node).or_else(of_dotnet).filter(|cause| !cause.starts_with("[CIRCULAR"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A stack trace, its outermost exception and its root cause.
    const CASES: &[(&str, &str, &str)] = &[
        (
            "request failed\njava.lang.IllegalStateException: no order\n\tat shop.Orders.place(Orders.java:6)\n\
             Caused by: java.io.IOException: no stock\n\tat shop.Stock.get(Stock.java:3)\n\
             Caused by: java.net.SocketTimeoutException: Read timed out\n\t... 2 more\n\
             \tSuppressed: java.lang.Error: close\n\tCaused by: java.lang.Error: flush\n",
            "java.lang.IllegalStateException: no order",
            "java.net.SocketTimeoutException: Read timed out",
        ),
        (
            "Exception in thread \"main\" shop.Closed\r\n\tat shop.Main.main(Main.java:1)\r\n\
             Caused by: java.lang.NullPointerException\r\nCaused by: [CIRCULAR REFERENCE: shop.Closed]",
            "shop.Closed",
            "java.lang.NullPointerException",
        ),
        (
            "java.io.EOFException: end\n\tat a.B.c(B.java:1)\nWrapped by: a.Http2Exception: reset\n\tat a.B.d(B.java:2)",
            "a.Http2Exception: reset",
            "java.io.EOFException: end",
        ),
        (
            "System.InvalidOperationException: no order\n ---> System.Net.Sockets.SocketException (111): refused\n   \
             at Shop.Get()\n   --- End of inner exception stack trace ---\n   at Shop.Place()",
            "System.InvalidOperationException: no order",
            "System.Net.Sockets.SocketException: refused",
        ),
        (
            "System.AggregateException: two ---> System.Exception: a ---> System.IO.IOException: b\n   at Shop.Get()\n \
             ---> (Inner Exception #1) System.Exception: c",
            "System.AggregateException: two",
            "System.IO.IOException: b",
        ),
        (
            "TypeError: fetch failed\n    at node:internal/deps:1:1 {\n  [cause]: Error: connect ECONNREFUSED\n      \
             at TCPConnectWrap (node:net:1:1) {\n    code: 'ECONNREFUSED'\n  }\n}",
            "TypeError: fetch failed",
            "Error: connect ECONNREFUSED",
        ),
        (
            "Error: outer\n    at f (a.js:1:1)\ncaused by: RangeError: inner",
            "Error: outer",
            "RangeError: inner",
        ),
        (
            "failed\nTraceback (most recent call last):\n  File \"a.py\", line 2\n    cart[1]\nKeyError: 1\n\n\
             During handling of the above exception, another exception occurred:\n\n\
             Traceback (most recent call last):\n  File \"a.py\", line 4\nOSError: closed\n\n\
             The above exception was the direct cause of the following exception:\n\n\
             Traceback (most recent call last):\n  File \"a.py\", line 6\nshop.OrderError: no order\nsecond line\n",
            "shop.OrderError: no order",
            "KeyError: 1",
        ),
        (
            "ValueError: bad\n\nThe above exception was the direct cause of the following exception:\n\n\
             Traceback (most recent call last):\n  File \"a.py\", line 1\nRuntimeError\n",
            "RuntimeError",
            "ValueError: bad",
        ),
        ("Traceback (most recent call last):\n  File \"a.py\", line 1\nKeyError: 'a'", "KeyError: 'a'", ""),
        (
            "a.rb:4:in 'Shop#place': no order (RuntimeError)\n\tfrom a.rb:7:in '<main>'\n\
             a.rb:2:in `connect': refused (port 5) (Errno::ECONNREFUSED)\n\tfrom a.rb:7:in '<main>'",
            "RuntimeError: no order",
            "Errno::ECONNREFUSED: refused (port 5)",
        ),
        (
            "PHP Fatal error:  Uncaught PDOException: gone away in /a.php:3\nStack trace:\n#0 {main}\n\n\
             Next App\\OrderException: no order in /a.php:5\nStack trace:\n#0 {main}",
            "App\\OrderException: no order",
            "PDOException: gone away",
        ),
        (
            "no order\n\nCaused by:\n    0: no stock\n    1: disk: full\n\nStack backtrace:\n   0: main",
            "",
            "disk: full",
        ),
        ("no order\n\nCaused by:\n    disk full", "", "disk full"),
        ("panic: boom\n\ngoroutine 1 [running]:\nmain.main()\n\t/a.go:3 +0x1", "", ""),
        ("Error: usage\nOptions: none", "", ""),
        ("state a ---> b", "", ""),
        ("a.Closed: state NEW ---> PAID is invalid\n\tat a.B.c(B.java:1)", "a.Closed: state NEW", ""),
        ("no order\n\nCaused by:\n    bad TOML\n      |\n    1 | a =", "", "bad TOML"),
        (
            "  + Exception Group Traceback (most recent call last):\n  |   File \"a.py\", line 9\n  \
             | ExceptionGroup: outer (1 sub-exception)\n  +-+---- 1 ----\n    | ExceptionGroup: inner (1 sub-exception)\n    \
             +-+---- 1 ----\n      | Traceback (most recent call last):\n      |   File \"a.py\", line 2\n      \
             | socket.gaierror: no name\n      +----\n",
            "ExceptionGroup: outer (1 sub-exception)",
            "socket.gaierror: no name",
        ),
        (
            "  + Exception Group Traceback (most recent call last):\n  | ExceptionGroup: all\n  +-+---- 1 ----\n    \
             | KeyError: 1\n    +----\n\nThe above exception was the direct cause of the following exception:\n\n\
             Traceback (most recent call last):\n  File \"a.py\", line 6\nf.<locals>.Local: no order\n",
            "f.<locals>.Local: no order",
            "KeyError: 1",
        ),
        (
            "AggregateError [ECONNREFUSED]: all\n    at f (a.js:1:1) {\n  [errors]: [\n    Error: connect ::1\n        at g (b.js)",
            "AggregateError: all",
            "Error: connect ::1",
        ),
        (
            "fail: Shop[13]\n      System.InvalidOperationException: no order\n       ---> System.TimeoutException: late\n         \
             at Shop.Get()",
            "System.InvalidOperationException: no order",
            "System.TimeoutException: late",
        ),
        (
            "Http\\ServerException: GET resulted in 500:\n{}\n in /a.php:1\nStack trace:\n#0 {main}\n\n\
             Next PayException: no pay in /a.php:5\nStack trace:\n#0 {main}",
            "PayException: no pay",
            "Http\\ServerException: GET resulted in 500:",
        ),
    ];

    #[test]
    fn formats_yield_the_outermost_exception_and_the_root_cause() {
        for &(text, thrown, root_cause) in CASES {
            let found = StackTrace::parse(text);
            let found = [found.thrown, found.root_cause].map(|of| of.unwrap_or_default().to_string());
            assert_eq!(found, [thrown, root_cause], "{text}");
        }
    }

    proptest! {
        #[test]
        fn mixed_and_truncated_traces_yield_single_lines(parts in [0..CASES.len(), 0..CASES.len()], cut in 0..400_usize) {
            let [first, second] = parts.map(|index| CASES[index].0);
            let text = format!("{}é{second}", &first[..cut.min(first.len())]);
            let found = StackTrace::parse(&text);
            for exception in found.thrown.into_iter().chain(found.root_cause) {
                prop_assert!(!exception.to_string().contains('\n'));
            }
        }
    }
}
