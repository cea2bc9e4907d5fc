//! The flags of `starling run` for batch jobs.

use std::collections::HashMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use clap::{ArgGroup, Args};
use starling_api::{Client, ItemSource, JobRequest, Quantity};
use starling_content::items::ItemList;
use starling_content::script::Script;
use starling_content::{ContentError, List};
use starling_spec::items::Array;

use crate::error::CliError;
use crate::{output, values};

/// Flags that give each task an item, and that limit a batch job.
#[derive(Args, Debug)]
#[command(next_help_heading = "Batch jobs")]
#[command(group(ArgGroup::new("items").conflicts_with_all(["count", "machine"])))]
pub(super) struct BatchArgs {
    /// Run one task per file that matches this quoted pattern ('photos/**/*.{jpg,png}'), and upload the file to that task. In
    /// CMD, {} is its path and {name} its name without the extension
    #[arg(long, value_name = "GLOB", group = "items")]
    each_file: Option<String>,
    /// Run one task per line of this file, or of standard input with `-`. In CMD, {} is the line
    #[arg(long, value_name = "FILE", group = "items")]
    each_line: Option<String>,
    /// The items of --each-line end with NUL bytes, as `find -print0` writes them
    #[arg(short = '0', long, requires = "each_line", conflicts_with_all = ["each_file", "array"])]
    pub(super) null: bool,
    /// Run one task per number: 1-9,15, or 0-100:10 for every tenth. In CMD, {} is the number
    #[arg(long, value_name = "NUMBERS", group = "items")]
    array: Option<String>,
    /// Maximum number of tasks that run at a time in the cluster [default: as many as fit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_parallel: Option<u32>,
    /// Skip the tasks that have not started once this number of tasks have failed [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_failures: Option<u32>,
    /// Stop the job unless it is renewed within this time (90s, 10m); --wait renews it [default: no limit]
    #[arg(long, value_name = "TIME", allow_negative_numbers = true, value_parser = values::timeout)]
    keep_alive: Option<Quantity>,
}

impl BatchArgs {
    pub(super) fn apply(self, job: &mut JobRequest) {
        job.each_file = self.each_file.map(ItemSource::Path);
        job.each_line = self.each_line.map(ItemSource::Path);
        job.array = self.array;
        job.max_parallel = self.max_parallel;
        job.max_failures = self.max_failures;
        job.keep_alive = self.keep_alive;
    }
}

/// Refuses a pattern that the shell has expanded, and warns of a placeholder inside a shell script.
pub(super) fn check(job: &JobRequest) -> Result<(), CliError> {
    if let (Some(ItemSource::Path(glob)), Some(program)) = (&job.each_file, job.command.first()) {
        let program = Path::new(program);
        let is_data =
            |meta: std::fs::Metadata| meta.is_file() && meta.permissions().mode() & 0o111 == 0;
        let is_sibling = program.extension() == Path::new(glob).extension();
        if !glob.contains(['*', '?', '[', '{'])
            && is_sibling
            && program.metadata().is_ok_and(is_data)
        {
            let text = "--each-file: the shell has expanded the pattern; quote it, as in --each-file '*.jpg'";
            return Err(CliError::Usage(text.to_owned()));
        }
    }
    // The daemon checks the names of files. A script that is only `{}` is meant to run each line.
    let is_command = job.command.last().is_some_and(|script| script == "{}");
    if job.each_line.is_some() && !is_command && Script::find(&job.command).is_some() {
        output::note(
            "warning: the shell runs an item in its script as code; write \"$STARLING_ITEM\" instead of the placeholder",
        );
    }
    Ok(())
}

/// Returns a job's items, if it has any and the connected node stores them.
pub(crate) async fn items(client: &Client, job: &JobRequest) -> Option<ItemList> {
    if let Some(array) = &job.array {
        return Array::parse(array).ok().map(ItemList::from);
    }
    let ItemSource::Uploaded(content) = job.each_file.as_ref().or(job.each_line.as_ref())? else {
        return None;
    };
    let list = List::read(&client.content(&content.hash).await.ok()?).ok()?;
    let mut chunks = HashMap::new();
    for chunk in ItemList::index(&list).ok()?.chunks {
        chunks.insert(
            chunk.hash,
            client.chunk(&chunk.hash.to_string()).await.ok()?,
        );
    }
    let items = ItemList::read(&list, &mut |chunk| {
        chunks.get(&chunk.hash).cloned().ok_or(ContentError::Stray)
    });
    items.ok()
}

/// A task's item in parentheses, for a message. Empty if it has none.
pub(crate) fn mention(items: Option<&ItemList>, index: u32) -> String {
    let item = items.and_then(|items| items.get(index));
    let item = item.map(|item| output::plain(&starling_api::clipped(&item.text)));
    item.map_or_else(String::new, |text| format!(" (`{text}`)"))
}
