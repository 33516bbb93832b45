//! `otelctl migrate`: copies history from another server, and compares the counts (`docs/guides/migrating.md`,
//! `docs/design/object-storage.md`).
//!
//! The reader requests one time slice after another from the source, and queues write requests. The writer sends them
//! concurrently, and advances the checkpoint in their order. Every write can be repeated, so a failed slice starts over.

mod options;
mod selector;
mod source;
mod slices;
mod frames;
mod remote_read;
mod victoria;
mod series;
mod loki;
mod push;
mod sink;
mod progress;
mod verify;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use oteld_client::{Client, ClientError};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::loki::LokiReader;
use self::options::Kind;
pub(crate) use self::options::MigrateOptions;
use self::progress::Progress;
use self::selector::Selector;
use self::series::SeriesWriter;
use self::sink::{Item, Queue, Tally};
use self::slices::{MILLISECOND_NANOS, Slices};
use self::source::Source;
use self::verify::{Counter, Report, unit};
use crate::checkpoint::Checkpoint;
use crate::options::GlobalOptions;
use crate::output::exit::{EXIT_DIFFERENT, EXIT_REFUSED};
use crate::output::print;
use crate::retry::{is_retryable, with_retries};
use crate::time::{self, now_unix_nano};

const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// How often the progress is printed if standard error is not a terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

enum Failure {
    /// Has its own message, because the advice for a `ClientError` is about oteld.
    Source(anyhow::Error),
    Other(ClientError),
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    options: &MigrateOptions,
) -> Result<ExitCode, ClientError> {
    match migrate(client, global, options).await {
        Ok(report) => {
            print(global.output, &report, || report.to_string());
            Ok(ExitCode::from(if report.is_exact() { 0 } else { EXIT_DIFFERENT }))
        }
        Err(Failure::Source(error)) => {
            eprintln!("otelctl: {error:#}");
            Ok(ExitCode::from(EXIT_REFUSED))
        }
        Err(Failure::Other(error)) => Err(error),
    }
}

async fn migrate(
    client: &Client,
    global: &GlobalOptions,
    options: &MigrateOptions,
) -> Result<Report, Failure> {
    let invalid = |error: anyhow::Error| Failure::Other(ClientError::Invalid(format!("{error:#}")));
    let MigrateOptions { kind, url, start, end, access, .. } = options;
    let selector = &Selector::parse(*kind, options.selector.as_deref()).map_err(invalid)?;
    let source = &Source::new(options).map_err(invalid)?;
    let range = time_range(options).map_err(invalid)?;
    match (Counter { client, kind: *kind, selector }).check_access().await {
        Err(ClientError::Refused { status, .. }) if is_retryable(status) => {}
        result => result.map_err(Failure::Other)?,
    }

    let account = (&access.source_tenant, &access.source_user, &access.source_token);
    let input = (kind, url, account, &selector.text, start, end);
    let checkpoint = Checkpoint::new("migrate", input, global, options.state_dir.as_deref());
    let saved = checkpoint.as_ref().filter(|_| !options.restart).and_then(Checkpoint::load::<Progress>);
    if let Some(saved) = &saved {
        eprintln!(
            "resuming at {}, after {} {}",
            time::format(saved.copied_unix_nano),
            saved.rows(),
            unit(*kind)
        );
    }
    let progress = saved.unwrap_or_else(|| Progress::new(range));
    let template = ProgressStyle::with_template("{bar:30} {prefix}, about {eta} left {msg}");
    let bar = &ProgressBar::no_length().with_style(template.expect("the template is valid"));
    let mut writer = Writer { client, options, bar, progress, checkpoint };

    let result = match copy(Reader { source, selector, options, bar }, &mut writer).await {
        Ok(()) => verify(global, selector, &writer).await.map_err(Failure::Other),
        Err(failure) => Err(failure),
    };
    bar.finish_and_clear();
    let Writer { progress, checkpoint, .. } = writer;
    if progress.empty_series > 0 {
        eprintln!(
            "warning: the source returned {} series without samples; Prometheus 2.42 does that for native histograms if a \
             proxy prevents streaming",
            progress.empty_series
        );
    }
    if result.is_err() && progress.copied_unix_nano > progress.time_unix_nano.start {
        eprintln!("interrupted; run the same command again to resume");
    }
    let report = result?;
    // The next run must retry the rejected rows, and cannot know whether the cluster still has the others.
    checkpoint.into_iter().for_each(Checkpoint::remove);
    Ok(report)
}

/// Resolves the time range, to whole milliseconds.
fn time_range(options: &MigrateOptions) -> anyhow::Result<Range<u64>> {
    let now = now_unix_nano();
    let resolve = |text| time::parse(text, now).map(|time| time - time % MILLISECOND_NANOS);
    let range = resolve(&options.start)?..resolve(&options.end)?;
    if range.is_empty() { Err(anyhow!("--start must be before --end")) } else { Ok(range) }
}

async fn copy(reader: Reader<'_>, writer: &mut Writer<'_>) -> Result<(), Failure> {
    let remaining = writer.progress.copied_unix_nano..writer.progress.time_unix_nano.end;
    let (queue, items) = Queue::new();
    // If the source fails, the writer finishes the queued requests, so that the checkpoint includes them.
    let read = async { Ok(reader.run(remaining, queue).await) };
    let result = tokio::try_join!(read, writer.run(items));
    writer.save();
    let (read, ()) = result.map_err(Failure::Other)?;
    read.map_err(Failure::Source)
}

async fn verify(
    global: &GlobalOptions,
    selector: &Selector,
    writer: &Writer<'_>,
) -> Result<Report, ClientError> {
    let Writer { options, bar, progress, .. } = writer;
    // A count can take longer than --timeout. The server ends it after its own timeout, which shortens the slices.
    let client = &global.tenant_client(None)?;
    bar.reset();
    bar.set_length(progress.windows.len() as u64);
    bar.set_prefix("comparing the counts");
    let slices = Slices::new(options.retry_for, bar);
    Counter { client, kind: options.kind, selector }.compare(progress, slices, bar).await
}

struct Reader<'a> {
    source: &'a Source,
    selector: &'a Selector,
    options: &'a MigrateOptions,
    bar: &'a ProgressBar,
}

impl Reader<'_> {
    async fn run(&self, mut remaining: Range<u64>, queue: Queue) -> anyhow::Result<()> {
        let mut slices = Slices::new(self.options.retry_for, self.bar);
        while !remaining.is_empty() {
            let read = slices.first(remaining.clone(), async |slice| self.read(slice, &queue).await).await;
            let (_, tally) = read.map_err(|error| {
                let advice = match error {
                    ClientError::Refused { status: 401 | 403, .. } => {
                        "; check --source-tenant, --source-user and OTELCTL_SOURCE_TOKEN"
                    }
                    ClientError::Refused { status: 404 | 405, .. } => {
                        "; check the kind of source and its URL"
                    }
                    _ => "",
                };
                anyhow!("cannot read the source from {} on: {error}{advice}", time::format(remaining.start))
            })?;
            remaining.start = tally.time_unix_nano.end;
            queue.add(Item::Tally(tally)).await;
        }
        Ok(())
    }

    /// Queues the rows of a slice, or of its beginning.
    async fn read(&self, slice: Range<u64>, queue: &Queue) -> Result<Tally, ClientError> {
        let Reader { source, selector, options, .. } = *self;
        let mut writer = SeriesWriter::new(queue, slice.clone());
        match options.kind {
            Kind::Prometheus => remote_read::read(source, &selector.matchers, &mut writer).await?,
            Kind::VictoriaMetrics => victoria::read(source, &selector.text, &mut writer).await?,
            Kind::Loki => {
                let page_lines = options.page_lines as usize;
                return LokiReader { source, selector: &selector.text, page_lines, queue }.read(slice).await;
            }
        }
        Ok(writer.finish().await)
    }
}

struct Writer<'a> {
    client: &'a Client,
    options: &'a MigrateOptions,
    bar: &'a ProgressBar,
    progress: Progress,
    checkpoint: Option<Checkpoint>,
}

impl Writer<'_> {
    async fn run(&mut self, mut items: mpsc::Receiver<Item>) -> Result<(), ClientError> {
        let Writer { client, options, bar, .. } = *self;
        let send = async |item: Item| match &item {
            Item::Write { write, .. } => {
                let rejection = with_retries(options.retry_for, bar, async || write.send(client).await).await;
                rejection.map(|rejection| (item, rejection))
            }
            Item::Tally(_) => Ok((item, None)),
        };
        let items = stream::poll_fn(|context| items.poll_recv(context));
        let mut sent = std::pin::pin!(items.map(send).buffered(usize::from(options.concurrency)));

        let resumed_unix_nano = self.progress.copied_unix_nano;
        bar.set_length(self.progress.time_unix_nano.end.saturating_sub(resumed_unix_nano));
        // Includes the slice in progress, and counts the rows of a repeated slice again.
        let mut sent_rows = self.progress.rows();
        let mut next_save = Instant::now();
        let mut next_log = Instant::now() + LOG_INTERVAL;
        while let Some((item, rejection)) = sent.next().await.transpose()? {
            if let Some(reason) = rejection.filter(|_| self.progress.rejection.is_none()) {
                bar.suspend(|| {
                    eprintln!("warning: oteld rejected data, and the migration continues: {reason}")
                });
                self.progress.rejection = Some(reason);
            }
            match item {
                Item::Write { rows, .. } => sent_rows += rows,
                Item::Tally(tally) => {
                    self.progress.add(tally);
                    if Instant::now() >= next_save {
                        self.save();
                        next_save = Instant::now() + CHECKPOINT_INTERVAL;
                    }
                }
            }
            let copied = self.progress.copied_unix_nano;
            bar.set_position(copied - resumed_unix_nano);
            bar.set_prefix(format!(
                "sent {sent_rows} {}, complete before {}",
                unit(options.kind),
                time::format(copied)
            ));
            if bar.is_hidden() && Instant::now() >= next_log {
                eprintln!("{}", bar.prefix());
                next_log = Instant::now() + LOG_INTERVAL;
            }
        }
        Ok(())
    }

    fn save(&mut self) {
        // Without progress, a checkpoint would only fix the time range of the next run.
        if self.progress.copied_unix_nano > self.progress.time_unix_nano.start
            && let Some(Err(error)) =
                self.checkpoint.as_ref().map(|checkpoint| checkpoint.save(&self.progress))
        {
            self.bar.suspend(|| eprintln!("warning: cannot save a checkpoint: {error}; pass --state-dir"));
            self.checkpoint = None;
        }
    }
}
