//! `otelctl export`: writes selected rows as OTLP JSON lines or Parquet (`docs/guides/exporting.md`).
//!
//! Pages are appended to a *part*, which is one file per table. A finished part is a checkpoint.

#![allow(clippy::disallowed_methods, reason = "writes the operator's files, and is not simulated")]

mod columns;
mod directory;
mod part;
mod tables;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use oteld_api::data::Time;
use oteld_api::export::{Encoding, ExportParameters};
use oteld_api::usage::shell_word;
use oteld_client::export::ExportPage;
use oteld_client::{Client, ClientError};
use oteld_types::Signal;
use serde::{Deserialize, Serialize};

use self::directory::{Directory, Progress, Selection};
use self::part::Part;
use crate::options::{GlobalOptions, local_directory, parse_signal, translate_search};
use crate::output::exit::EXIT_PARTIAL;
use crate::output::print;
use crate::output::text::row_unit;
use crate::retry::with_retries;
use crate::time::{self, now_unix_nano, parse_time};

#[derive(Args)]
pub(crate) struct ExportOptions {
    #[arg(value_parser = parse_signal, value_name = "metrics|logs|traces")]
    signal: Signal,
    /// Write to this directory, or with `-`, write JSON lines to standard output.
    #[arg(value_parser = parse_directory)]
    directory: PathBuf,
    /// Export only the rows of this PromQL selector, LogQL log query or TraceQL span filter. For logs and traces, text
    /// without `{` is a search, such as 'timeout service:payment'.
    query: Option<String>,
    /// Export from this event time on: an age like 3d, a day like 2026-01-31, a time like 2026-01-31T12:00:00Z, or unix
    /// seconds (default: the oldest row).
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = time::checked)]
    start: Option<String>,
    /// Export before this event time, in the same formats as --start (default: now).
    #[arg(long, value_name = "TIME", value_parser = time::checked)]
    end: Option<String>,
    #[arg(long, value_enum, default_value = "otlp")]
    format: Format,
    /// Start new files, and save a checkpoint, after this much uncompressed OTLP.
    #[arg(long, value_name = "SIZE", default_value = "1GiB")]
    part_size: ByteSize,
    /// Request pages of this much server memory. Lower it if a query's memory limit is reached.
    #[arg(long, value_name = "SIZE", default_value = "16MiB")]
    page_size: ByteSize,
    /// Retry a page for this long if the cluster is unavailable.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = time::parse_duration)]
    retry_for: Duration,
}

fn parse_directory(text: &str) -> Result<PathBuf, &'static str> {
    local_directory(text)
        .map(PathBuf::from)
        .ok_or("export to a local directory, and upload its files afterwards")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Format {
    /// OTLP JSON lines, which `otelctl import` reads. Files are compressed with zstd.
    Otlp,
    /// Tables for SQL engines. Attribute values become text.
    Parquet,
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    options: &ExportOptions,
) -> Result<ExitCode, ClientError> {
    let ExportOptions { signal, query, start, end, format, .. } = options;
    if options.directory.to_string_lossy().contains('{') {
        return Err(ClientError::Invalid(
            "the directory looks like a query; give the directory first".to_owned(),
        ));
    }
    let resolve = |text: &Option<String>| {
        text.as_deref().map(parse_time).transpose().map_err(|error| ClientError::Invalid(error.to_string()))
    };
    let mut query = query.clone();
    if let Some(text) = &mut query
        && let Some(translated) = translate_search(*signal, text)?
    {
        eprintln!("The search translates to: {}", shell_word(&translated));
        *text = translated;
    }
    let progress = Progress {
        selection: Selection {
            tenant: global.tenant.clone(),
            query,
            from: start.clone(),
            to: end.clone(),
            format: *format,
        },
        time_unix_nano: resolve(start)?.unwrap_or(0)..resolve(end)?.unwrap_or_else(now_unix_nano),
        cursor: None,
        is_complete: false,
        parts: 0,
        rows: 0,
        omitted_rows: 0,
    };
    let template = ProgressStyle::with_template("{bar:30} {prefix}, about {eta} left {msg}");
    let bar = ProgressBar::no_length().with_style(template.expect("the template is valid"));
    let mut export = Export { client, options, bar, progress };
    let is_piped = options.directory.as_os_str() == "-";
    let result = if is_piped { export.write_stdout().await } else { export.write_directory().await };
    export.bar.finish_and_clear();
    result?;
    if is_piped && !export.progress.is_complete {
        // The reader has closed the pipe.
        return Ok(ExitCode::SUCCESS);
    }

    let Progress { rows, omitted_rows, time_unix_nano, .. } = &export.progress;
    let range = time::format_range(time_unix_nano.start, time_unix_nano.end);
    let summary = format!("exported {rows} {}, {range}", row_unit(*signal));
    if is_piped {
        eprintln!("{summary}");
    } else {
        print(global.output, &export.progress, || summary);
    }
    if *omitted_rows > 0 {
        eprintln!(
            "warning: {omitted_rows} native histogram samples were omitted, because they are gauges, have fractional counts \
             or span too many buckets; remote read returns them"
        );
    }
    Ok(ExitCode::from(if *omitted_rows > 0 { EXIT_PARTIAL } else { 0 }))
}

struct Export<'a> {
    client: &'a Client,
    options: &'a ExportOptions,
    bar: ProgressBar,
    progress: Progress,
}

impl Export<'_> {
    async fn write_stdout(&mut self) -> Result<(), ClientError> {
        if self.options.format == Format::Parquet {
            return Err(ClientError::Invalid("Parquet needs a directory".to_owned()));
        }
        while !self.progress.is_complete {
            let page = self.next_page().await?;
            match io::stdout().write_all(&page.body) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
                Err(error) => {
                    return Err(ClientError::Invalid(format!("cannot write to standard output: {error}")));
                }
            }
        }
        Ok(())
    }

    async fn write_directory(&mut self) -> Result<(), ClientError> {
        let ExportOptions { signal, directory: path, format, part_size, .. } = self.options;
        let failed =
            |error: io::Error| ClientError::Invalid(format!("cannot export to {}: {error}", path.display()));
        let directory = Directory::open(path, *signal).map_err(failed)?;
        if let Some(saved) = directory.load(&self.progress.selection).map_err(failed)? {
            let state = if saved.is_complete { "is already complete" } else { "resumes" };
            eprintln!("the export in {} {state}, with {} {}", path.display(), saved.rows, row_unit(*signal));
            self.progress = saved;
        }
        while !self.progress.is_complete {
            let mut part = Part::new(&directory, self.progress.parts + 1, *signal, *format);
            let mut bytes = 0;
            while !self.progress.is_complete && (bytes == 0 || bytes < part_size.as_u64()) {
                let page = self.next_page().await.inspect_err(|_| {
                    if self.progress.parts > 0 {
                        self.bar.suspend(|| eprintln!("interrupted; run the same command again to resume"));
                    }
                })?;
                bytes += page.body.len() as u64;
                part.add(&page.body).map_err(failed)?;
            }
            self.progress.parts += u32::from(bytes > 0);
            directory.commit(part.finish().map_err(failed)?, &self.progress).map_err(failed)?;
        }
        Ok(())
    }

    /// Reads a page, and advances the progress past it.
    async fn next_page(&mut self) -> Result<ExportPage, ClientError> {
        let Export { client, options, bar, progress } = self;
        let parameters = ExportParameters {
            query: progress.selection.query.clone(),
            start: Some(Time::from_unix_nano(progress.time_unix_nano.start)),
            end: Some(Time::from_unix_nano(progress.time_unix_nano.end)),
            cursor: progress.cursor.clone(),
            encoding: if options.format == Format::Otlp { Encoding::Json } else { Encoding::Protobuf },
            page_bytes: Some(options.page_size.as_u64() as usize),
        };
        // A wrong endpoint is reported at once.
        let retry_for = if bar.length().is_some() { options.retry_for } else { Duration::ZERO };
        let page =
            with_retries(retry_for, bar, async || client.export(options.signal, &parameters).await).await?;
        progress.cursor.clone_from(&page.next_cursor);
        progress.is_complete = page.next_cursor.is_none();
        progress.rows += page.rows;
        progress.omitted_rows += page.omitted_rows;
        bar.set_length(page.shards);
        bar.set_position(page.finished_shards);
        bar.set_prefix(format!("{} {}", progress.rows, row_unit(options.signal)));
        Ok(page)
    }
}
