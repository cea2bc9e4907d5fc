//! Resolves the item of a task. A node reads a job's list once, and fetches only the files of its own tasks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_api::ApiError;
use starling_content::items::{Item, ItemList};
use starling_content::script::Script;
use starling_content::{Kind, digest};
use starling_exec::Launch;
use starling_spec::items::{Array, Items};
use starling_wire::content::CONTAINER_TASK_DIR;
use starling_wire::{Digest, JobId, JobSpec};
use tokio::time::Instant;

use super::{Contents, Label};

/// Maximum number of lists in memory, and the time for which an unused one stays there.
const MAX_LISTS: usize = 16;
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

type Entry = (Digest, Arc<ItemList>, Instant);

/// The lists that were used recently, the latest first.
#[derive(Default)]
pub(crate) struct ItemCache(Mutex<Vec<Entry>>);

impl ItemCache {
    /// Drops idle and surplus lists, and returns the others.
    pub(crate) fn trim(&self) -> MutexGuard<'_, Vec<Entry>> {
        let mut lists = self.0.lock();
        lists.retain(|(.., used)| used.elapsed() < IDLE_TIMEOUT);
        lists.truncate(MAX_LISTS);
        lists
    }

    fn take(&self, name: Digest) -> Option<Arc<ItemList>> {
        let mut lists = self.trim();
        let at = lists.iter().position(|(known, ..)| *known == name)?;
        Some(lists.remove(at).1)
    }
}

/// Refuses a file whose name the job's shell script would run. The user who submits a job did not choose these names.
fn refuse_code(spec: &JobSpec, list: &ItemList) -> Result<(), ApiError> {
    let entrypoint = spec
        .container
        .iter()
        .flat_map(|it| it.entrypoint.iter().flatten());
    let command: Vec<String> = entrypoint.chain(&spec.command).cloned().collect();
    let Some(script) = Script::find(&command) else {
        return Ok(());
    };
    let mut items = (0..list.count()).filter_map(|index| list.get(index));
    items.find(|item| script.would_run(item)).map_or(Ok(()), |item| {
        let name = starling_api::clipped(&item.text);
        Err(ApiError::invalid(
            "command",
            format!("the shell would run the file name `{}` as code", name.escape_debug()),
            "write \"$STARLING_ITEM\" in the script, or pass the placeholder as an argument: sh -c 'cat \"$1\"' sh {}",
        ))
    })
}

impl Contents {
    /// Puts a task's item into its command and environment. The error is a message for users.
    pub(crate) async fn apply_item(
        &self,
        launch: &mut Launch,
        items: &Items,
    ) -> Result<Item, String> {
        let list = self.item_list(Some(launch.task.job), items).await?;
        let item = list.get(launch.task.index);
        let item = item.ok_or("the job has more tasks than items")?;
        let mut seen = item.clone();
        if launch.container.is_some() && item.file.is_some() {
            match launch.dir {
                Some(_) => seen = seen.in_container(),
                None => launch.dir = Some(CONTAINER_TASK_DIR.to_owned()),
            }
        }
        for argument in &mut launch.command {
            *argument = seen.argument(argument);
        }
        launch
            .env
            .insert("STARLING_ITEM".to_owned(), seen.argument("{}"));
        Ok(item)
    }

    /// Checks that the uploaded items of a job are valid, and that there is one for each task.
    pub(crate) async fn check_items(&self, spec: &JobSpec) -> Result<(), ApiError> {
        let Some(items) = spec.items.as_deref() else {
            return Ok(());
        };
        let remedy = "upload a text file for `each_line`, or a directory for `each_file`";
        let invalid = |problem: String| ApiError::invalid(items.key(), problem, remedy);
        let list = items.content().and_then(|it| self.store().list(it.hash));
        if list.is_some_and(|list| (list.kind == Kind::Folder) != items.files.is_some()) {
            return Err(invalid("the content has the wrong type".to_owned()));
        }
        let list = self.item_list(None, items).await.map_err(invalid)?;
        if items.files.is_some() {
            refuse_code(spec, &list)?;
        }
        match list.count() {
            0 => Err(invalid("the directory has no files".to_owned())),
            count if count == spec.count => Ok(()),
            count => {
                let problem = format!("the job has {count} items, but {} tasks", spec.count);
                Err(ApiError::invalid(
                    "count",
                    problem,
                    "set it to the number of items",
                ))
            }
        }
    }

    async fn item_list(&self, job: Option<JobId>, items: &Items) -> Result<Arc<ItemList>, String> {
        let Some(name) = items.content().map(|content| content.hash) else {
            let array = Array::parse(items.array.as_deref().unwrap_or_default());
            return Ok(Arc::new(array.map_err(|error| error.to_string())?.into()));
        };
        // Not the lock of the content itself, which an owner holds while it fetches all files.
        let turn = self.turn(digest(&name.0));
        let _mine = turn.lock().await;
        let list = match self.shared.items.take(name) {
            Some(list) => list,
            None => Arc::new(
                self.load_items(job, name)
                    .await
                    .map_err(|error| error.to_string())?,
            ),
        };
        let entry = (name, Arc::clone(&list), Instant::now());
        self.shared.items.trim().insert(0, entry);
        Ok(list)
    }

    async fn load_items(
        &self,
        job: Option<JobId>,
        name: Digest,
    ) -> Result<ItemList, Box<dyn std::error::Error + Send + Sync>> {
        let label = Label {
            job,
            task: None,
            what: "the list of items".to_owned(),
            from: None,
        };
        let list = self.fetch_list(name, &label).await?;
        let index = self.store().excerpt(ItemList::index(&list)?);
        self.fetch(index.name(), &label).await?;
        let store = self.store().clone();
        let read = move || ItemList::read(&list, &mut |chunk| store.get(chunk.hash));
        Ok(starling_spawn::spawn_blocking(read).await??)
    }
}
