//! `otelctl import`: loads OTLP/JSON, log files and their exports as JSON or CSV (`docs/import.md`).
//!
//! A thread divides each file into chunks. They are sent concurrently, and reported and checkpointed in file order.

#![allow(clippy::disallowed_methods, reason = "reads the operator's files, and is not simulated")]

mod error;
mod date_order;
mod options;
mod source;
mod container;
mod lines;
mod feed;
mod margin;
mod layout;
mod zones;
mod timestamps;
mod json;
mod rows;
mod time_columns;
mod csv;
mod entries;
mod text;
mod survey;
mod records;
mod otlp;
mod reader;
mod sender;
mod report;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use indicatif::{ProgressBar, ProgressStyle};
use oteld_client::{Client, ClientError};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::entries::Position;
pub(crate) use self::options::ImportOptions;
use self::options::Parsing;
use self::reader::{Chunk, Cursor, Reader};
use self::report::{Report, Summary};
use self::sender::{Sender, check_access};
use crate::checkpoint::Checkpoint;
use crate::options::GlobalOptions;
use crate::output::exit::EXIT_REFUSED;
use crate::output::{byte_progress, print};

/// No further chunk is sent while this many bytes are unacknowledged.
const IN_FLIGHT_BYTES_MAX: usize = 16 << 20;

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The ends of this many imports are kept per file: a week of one import a minute.
const ENDS_MAX: usize = 10_080;

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    options: &ImportOptions,
) -> Result<ExitCode, ClientError> {
    check_access(client).await?;
    let parsing = &Parsing { needs_zone: !zones::is_machine_in_utc(), ..options.parsing.clone() };
    let mut summaries = Vec::new();
    let mut checkpoints = Vec::new();
    for path in &options.files {
        let report = Report::new(path.display().to_string(), progress_bar(path));
        let checkpoint = checkpoint_of(path, global, options);
        let ends_file = source::name(path, parsing)
            .and_then(|name| Checkpoint::of_input("ends", name, options.state_dir.as_deref()));
        let ends = ends_file.as_ref().and_then(Checkpoint::load).unwrap_or_default();
        let mut import = FileImport { options, report, checkpoint, unsaved: None, ends, ends_file };
        let result = match import.open(path, parsing) {
            Ok(reader) => import.send(client, reader).await,
            Err(error) => {
                import.report.fail(&error);
                Ok(())
            }
        };
        import.save();
        import.report.bar.finish_and_clear();
        result.inspect_err(|_| import.report.note("interrupted; run the same command again to resume"))?;
        summaries.push(import.report.summary);
        checkpoints.extend(import.checkpoint);
    }
    // The next run must retry the failed lines, and cannot know whether the cluster still has the others.
    checkpoints.into_iter().for_each(Checkpoint::remove);
    print(global.output, &summaries, || summaries.iter().map(|summary| format!("{summary}\n")).collect());
    let is_complete = summaries.iter().all(|summary| summary.failed_lines == 0 && summary.error.is_none());
    Ok(ExitCode::from(if is_complete { 0 } else { EXIT_REFUSED }))
}

/// Returns the checkpoint for importing `file` with these options; `None` if the file is a pipe.
fn checkpoint_of(file: &Path, global: &GlobalOptions, options: &ImportOptions) -> Option<Checkpoint> {
    let file = std::path::absolute(file).ok().filter(|file| file.is_file())?;
    Checkpoint::new("import", (file, &options.parsing), global, options.state_dir.as_deref())
}

fn progress_bar(path: &Path) -> ProgressBar {
    match path.metadata() {
        Ok(metadata) if metadata.is_file() => byte_progress(metadata.len()),
        _ => {
            let style = ProgressStyle::with_template("{binary_bytes}, {binary_bytes_per_sec} {msg}");
            ProgressBar::no_length().with_style(style.expect("the template is valid"))
        }
    }
}

struct FileImport<'a> {
    options: &'a ImportOptions,
    report: Report,
    checkpoint: Option<Checkpoint>,
    /// The last acknowledged point at which reading can resume, and the summary up to it, if it is ahead of the checkpoint.
    unsaved: Option<(Cursor, Summary)>,
    /// The points at which imports of the file have ended, oldest first. Unlike the checkpoint, they outlive the import.
    ends: Vec<Position>,
    ends_file: Option<Checkpoint>,
}

impl FileImport<'_> {
    fn open(&mut self, path: &Path, parsing: &Parsing) -> anyhow::Result<Reader> {
        let report = &mut self.report;
        let saved = self
            .checkpoint
            .as_ref()
            .filter(|_| !self.options.restart)
            .and_then(Checkpoint::load::<(Cursor, Summary)>);
        let cursor = saved.as_ref().map(|(cursor, _)| *cursor);
        let reader = Reader::open(path, parsing, cursor, self.ends.iter().copied().collect(), &report.bar)?;
        for note in reader.notes() {
            report.note(&note);
        }
        if let Some((cursor, summary)) = saved.filter(|(cursor, _)| *cursor == reader.start) {
            report.summary = summary;
            report.summary.error = None;
            report.note(&format!("resuming after line {}", cursor.position.line));
            if report.summary.failed_lines > 0 {
                report.note("some earlier lines failed; --restart retries and lists them");
            }
        }
        let has_resource = parsing.service.is_some() || !parsing.attributes.is_empty();
        if has_resource && reader.start.text.is_none() && report.bar.position() > 0 {
            report.note("warning: --service and --attribute apply only to text files");
        }
        Ok(reader)
    }

    async fn send(&mut self, client: &Client, mut reader: Reader) -> Result<(), ClientError> {
        let (chunks_in, mut chunks) = mpsc::channel(1);
        // A pipe can block for longer than the timeout of the requests in flight.
        let thread = std::thread::spawn(move || reader.all(|chunk| chunks_in.blocking_send(chunk).is_ok()));
        let bar = self.report.bar.clone();
        let sender = Sender { client, retry_for: self.options.retry_for, bar: &bar };
        let mut in_flight = FuturesOrdered::new();
        let mut bytes = 0;
        let mut next_save = Instant::now();
        loop {
            let has_room =
                in_flight.len() < usize::from(self.options.concurrency) && bytes < IN_FLIGHT_BYTES_MAX;
            tokio::select! {
                Some(chunk) = chunks.recv(), if has_room => match chunk {
                    Ok(chunk) => {
                        if let Some(end) = chunk.file_end {
                            self.save_end(end);
                        }
                        bytes += chunk.bytes();
                        in_flight.push_back(sender.send(chunk));
                    }
                    Err(error) => self.report.fail(&error),
                },
                Some(sent) = in_flight.next() => {
                    let chunk: Chunk = sent?;
                    bytes -= chunk.bytes();
                    self.report.add(chunk.lines, chunk.problems);
                    self.report.summary.items.merge(chunk.stored);
                    if let Some(end) = chunk.end {
                        self.unsaved = Some((end, self.report.summary.clone()));
                    }
                    if Instant::now() >= next_save {
                        self.save();
                        next_save = Instant::now() + CHECKPOINT_INTERVAL;
                    }
                }
                else => break,
            }
        }
        thread.join().expect("the reader does not panic");
        Ok(())
    }

    /// Records where the file ends. A later import would otherwise store the last record again, if it has gained lines.
    fn save_end(&mut self, end: Position) {
        let Some(file) = self.ends_file.as_ref().filter(|_| !self.ends.contains(&end)) else { return };
        self.ends.push(end);
        self.ends.drain(..self.ends.len().saturating_sub(ENDS_MAX));
        if let Err(error) = file.save(&self.ends) {
            self.report.note(&format!("warning: cannot save where the file ends: {error}; pass --state-dir"));
        }
    }

    fn save(&mut self) {
        // A resumed run does not report the lines before the checkpoint.
        self.report.flush();
        if let Some((checkpoint, (cursor, summary))) = self.checkpoint.as_ref().zip(self.unsaved.take())
            && let Err(error) = checkpoint.save(&(cursor, summary))
        {
            self.report.note(&format!("warning: cannot save a checkpoint: {error}; pass --state-dir"));
            self.checkpoint = None;
        }
    }
}
