//! Stores the values that a Compose file or a manifest marks as secret, and makes its jobs refer to them.
//!
//! The readers put such values into `env` and `files`, as all earlier versions submitted them. [`withhold`] takes them
//! out before any file is uploaded. They go back only if they cannot be secrets, or if a job already runs in
//! that form and would otherwise restart.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use data_encoding::BASE64;
use starling_api::{
    ApiError, ClientError, FileEntry, FileRequest, JobDetail, JobRequest, JobState, JobSummary,
    PlanAction, RemoveSecret, SetSecret, codes,
};
use starling_jobfile::desired_jobs::{
    DesiredJob, DesiredJobs, InlineSecret, Merged, Name, SecretPlace,
};
use starling_jobfile::kube::{hidden_secret, needs_value};
use starling_sorted::SortedMap;
use starling_spec::SecretRef;
use starling_spec::secrets::{MAX_NAME, MAX_SECRETS, MAX_VALUE, TLS_PREFIX};

use crate::files::{self, inline_bytes};
use crate::plan::{Plan, UpdateStrategy};
use crate::{DeployError, Deployer};

/// The keys of a job's main program, or of a step, that secrets concern.
struct Keys<'a> {
    env: &'a mut BTreeMap<String, String>,
    files: &'a mut Vec<FileRequest>,
    secrets: &'a mut Vec<String>,
}

fn keys<'a>(job: &'a mut JobRequest, step: &str) -> Keys<'a> {
    let mut steps = job.init_steps.iter_mut().chain(&mut job.sidecars);
    let (env, files, secrets) = match steps.find(|it| it.name == step) {
        Some(step) => (&mut step.env, &mut step.files, &mut step.secrets),
        None => (&mut job.env, &mut job.files, &mut job.secrets),
    };
    Keys {
        env,
        files,
        secrets,
    }
}

/// Takes a secret out of a job. A file in a directory leaves an empty file, on which the secret is mounted.
fn take(job: &mut JobRequest, secret: &InlineSecret) -> Option<FileEntry> {
    let keys = keys(job, &secret.step);
    let (dest, path) = match &secret.place {
        SecretPlace::Variable(name) => {
            let text = Some(keys.env.remove(name)?);
            return Some(FileEntry {
                text,
                ..FileEntry::default()
            });
        }
        SecretPlace::File { dest, path } => (dest, path),
    };
    let mut files = keys.files.iter_mut().enumerate();
    let (at, entry) = files.find_map(|(at, file)| match file {
        FileRequest::Long(entry) if entry.dest.as_ref() == Some(dest) => Some((at, entry)),
        _ => None,
    })?;
    let Some(path) = path else {
        let entry = std::mem::take(entry);
        keys.files.remove(at);
        return Some(entry);
    };
    let file = entry.entries.as_mut()?.get_mut(path)?;
    Some(FileEntry {
        text: file.text.take(),
        base64: file.base64.take(),
        mode: file.mode.clone(),
        ..FileEntry::default()
    })
}

/// Takes the secret values out of a job.
pub(crate) fn withhold(one: &mut DesiredJob) {
    if !one.secrets.is_empty() && one.with_values.is_none() {
        one.with_values = Some(Box::new(one.job.clone()));
        for secret in &one.secrets {
            take(&mut one.job, secret);
        }
    }
}

fn hidden_in(job: &JobRequest) -> Option<String> {
    hidden_secret(&serde_json::to_string(job).ok()?).map(str::to_owned)
}

fn lacks_value(one: &DesiredJob, name: &str) -> DeployError {
    DeployError::Usage(starling_api::text::plain(&format!(
        "`{}`: {}",
        one.name(),
        needs_value(name)
    )))
}

/// Refuses the jobs that have a hidden value of a stored Secret where no secret can stand for it.
pub(crate) fn check_hidden(wanted: &DesiredJobs) -> Result<(), DeployError> {
    wanted.jobs.iter().try_for_each(|one| {
        let mut rest = one.clone();
        withhold(&mut rest);
        hidden_in(&rest.job).map_or(Ok(()), |name| Err(lacks_value(one, &name)))
    })
}

/// Undoes [`withhold`] in `job`, whose other keys may have changed since.
fn put_back(job: &mut JobRequest, original: &JobRequest) {
    (job.env, job.files) = (original.env.clone(), original.files.clone());
    for (step, original) in job.steps_mut().zip(original.steps()) {
        (step.env, step.files) = (original.env.clone(), original.files.clone());
    }
}

/// Turns a name in a file into the name of a secret. Names may collide, because a job also names the version.
fn secret_name(name: &str) -> String {
    let name = name.replace(
        |c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c),
        "-",
    );
    match name.trim_start_matches(['_', '.', '-']) {
        "" => "secret".to_owned(),
        name => name.chars().take(MAX_NAME).collect(),
    }
}

fn read_value(entry: FileEntry) -> Result<Vec<u8>, String> {
    let Some(path) = entry.path else {
        return inline_bytes(entry.text, entry.base64);
    };
    starling_jobfile::checkout::admit(Path::new(&path)).map_err(|error| error.to_string())?;
    if !Path::new(&path).is_file() {
        return Err("it is not a regular file".to_owned());
    }
    let mut value = Vec::new();
    let file = std::fs::File::open(path);
    let read = file.and_then(|file| file.take(MAX_VALUE as u64 + 1).read_to_end(&mut value));
    read.map(|_| value).map_err(|error| error.to_string())
}

/// A reference, its value, and its name in the file.
type Value = (SecretRef, Vec<u8>, String);

/// The secrets of a job, or the reason why one cannot be a secret.
fn values(one: &DesiredJob, original: &JobRequest) -> Result<Vec<Value>, String> {
    if one.secrets.len() > MAX_SECRETS {
        return Err(format!("it has more than {MAX_SECRETS} secrets"));
    }
    let (mut job, mut values) = (original.clone(), Vec::new());
    for secret in &one.secrets {
        let Some(entry) = take(&mut job, secret) else {
            continue;
        };
        let (name, mode) = (
            secret_name(&secret.name),
            entry.mode.as_deref().unwrap_or("644"),
        );
        let text = match &secret.place {
            SecretPlace::Variable(variable) => format!("{name},env={variable}"),
            SecretPlace::File { dest, path } => {
                let path = path.as_ref().map(|it| format!("/{it}")).unwrap_or_default();
                format!("{name},file={dest}{path},mode={mode}")
            }
        };
        let problem = |problem: &str| format!("`{name}` cannot be a secret: {problem}");
        let reference = text.parse::<SecretRef>();
        let mut reference = reference.map_err(|error| problem(&error.problem))?;
        reference.step.clone_from(&secret.step);
        let value = read_value(entry).map_err(|error| problem(&error))?;
        if value.len() > MAX_VALUE {
            return Err(problem("it is larger than 128 KiB"));
        }
        values.push((reference, value, secret.name.clone()));
    }
    Ok(values)
}

fn has_secrets(job: &JobRequest) -> bool {
    !job.secrets.is_empty() || job.steps().any(|step| !step.secrets.is_empty())
}

/// Whether the tasks of `existing` keep running if `wanted` is applied.
fn keeps_tasks(wanted: &DesiredJob, existing: &JobDetail) -> bool {
    let (wanted, existing) = (std::slice::from_ref(wanted), std::slice::from_ref(existing));
    let plan = Plan::of(wanted, &[], existing, false);
    plan.steps.first().is_some_and(|step| match step.how {
        Some(UpdateStrategy::Updated | UpdateStrategy::Replaced) => false,
        Some(_) => true,
        None => step.action == PlanAction::Unchanged,
    })
}

/// Settles the secrets of one file.
struct Settlement<'a> {
    deployer: Deployer<'a>,
    /// Whether values are stored, or only compared with the stored ones.
    stores: bool,
    jobs: Vec<JobSummary>,
    merged: &'a Merged,
    /// The version of each name in the file. `None` if it has none, or several.
    versions: SortedMap<Name, Option<String>>,
}

impl Settlement<'_> {
    /// Returns the version that has a value. A plan gets none for a new value.
    async fn version(
        &self,
        project: &str,
        name: &str,
        value: &[u8],
    ) -> Result<Option<String>, ClientError> {
        let request = SetSecret {
            project: project.to_owned(),
            name: name.to_owned(),
            base64: BASE64.encode(value),
            from_file: true,
            dry_run: !self.stores,
        };
        Ok(self.deployer.client.set_secret(&request).await?.version)
    }

    async fn existing(&self, one: &DesiredJob) -> Result<Option<JobDetail>, ClientError> {
        let is_same = |job: &&JobSummary| {
            Some(&job.project) == one.job.project.as_ref()
                && job.name == one.name()
                && job.run_of.is_none()
        };
        let same = self.jobs.iter().filter(is_same);
        match same.min_by_key(|job| job.state != JobState::Active) {
            Some(job) => Ok(Some(self.deployer.client.job_without_tasks(&job.id).await?)),
            None => Ok(None),
        }
    }

    async fn job(&mut self, one: &mut DesiredJob) -> Result<(), DeployError> {
        let Some(original) = one.with_values.take() else {
            return Ok(());
        };
        let mut clear = one.clone();
        put_back(&mut clear.job, &original);
        // Only the Compose reader gives paths, and it has resolved them.
        let contents = files::prepare(&mut clear.job, Some(Path::new(""))).await?;
        let existing = self.existing(one).await?;
        let hidden = hidden_in(&original);
        let reason = match values(one, &original) {
            Err(reason) => reason,
            Ok(_)
                if hidden.is_none()
                    && !one.has_stored_values
                    && existing.is_some_and(|job| keeps_tasks(&clear, &job)) =>
            {
                "it already runs that way; its next update, or `down` and `apply`, seals them"
                    .to_owned()
            }
            Ok(values) => {
                let project = one.job.project.clone().unwrap_or_default();
                let mut references = Vec::new();
                for (mut secret, value, name) in values {
                    let (key, text) = ((project.clone(), name), String::from_utf8_lossy(&value));
                    let version = match hidden_secret(&text) {
                        Some(hidden) => {
                            let known = self.merged.hidden.get(&(key.clone(), text.to_string()));
                            Some(known.ok_or_else(|| lacks_value(one, hidden))?.clone())
                        }
                        None => self.version(&project, &secret.name, &value).await?,
                    };
                    secret.version = version.as_ref().and_then(|it| it.parse().ok());
                    let known = self.versions.entry(key).or_insert_with(|| version.clone());
                    known.take_if(|known| Some(&*known) != version.as_ref());
                    references.push(secret);
                }
                for secret in references {
                    keys(&mut one.job, &secret.step)
                        .secrets
                        .push(secret.to_string());
                }
                return Ok(());
            }
        };
        if let Some(hidden) = hidden {
            return Err(lacks_value(one, &hidden));
        }
        let name = one.name();
        if one.has_stored_values {
            return Err(DeployError::Usage(format!(
                "the secrets of `{name}` cannot stay encrypted, because {reason}"
            )));
        }
        self.deployer.warn(&format!(
            "the secrets of `{name}` are stored unencrypted with the job, because {reason}"
        ));
        for packed in contents.into_iter().filter(|_| self.stores) {
            files::upload(self.deployer.client, packed, |_| {}).await?;
        }
        *one = clear;
        Ok(())
    }

    /// Stores the values that no job uses yet. If that fails, a later command asks for their manifest.
    async fn unused_values(&mut self, certificates: &SortedMap<Name, Vec<u8>>) {
        for (key, value) in self.merged.secret_values.iter().filter(|_| self.stores) {
            let tls = key
                .1
                .strip_suffix(".tls.key")
                .or_else(|| key.1.strip_suffix(".tls.crt"));
            if !self.versions.contains_key(key)
                && !tls.is_some_and(|it| certificates.contains_key(&(key.0.clone(), it.to_owned())))
            {
                let version = self.version(&key.0, &secret_name(&key.1), value).await;
                self.versions.insert(key.clone(), version.ok().flatten());
            }
        }
    }

    async fn certificate(&self, project: &str, name: &str, pem: &[u8]) -> Result<(), ClientError> {
        let own_name = format!("{TLS_PREFIX}{}", secret_name(name));
        let reason = match self.version(project, &own_name, pem).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => {
                let text = format!("`apply` installs a new certificate from the Secret `{name}`");
                self.deployer.note(&text);
                return Ok(());
            }
            Err(ClientError::Refused(error)) if error.code == codes::INVALID => error.message,
            Err(error) => return Err(error),
        };
        let text = format!("the certificate of the Secret `{name}` is not installed: {reason}");
        self.deployer.warn(&text);
        Ok(())
    }
}

/// Notes the version of each value in the last file that its project stores: the new ones, and the earlier ones that do not
/// depend on a Secret of this command.
fn record_versions(merged: &mut Merged, new: SortedMap<Name, Option<String>>) {
    let mut versions: SortedMap<_, _> = merged
        .hidden
        .iter()
        .map(|((key, _), version)| (key.clone(), Some(version.clone())))
        .collect();
    for (key, text) in merged.hidden.keys() {
        let mut names = text
            .match_indices('<')
            .filter_map(|it| hidden_secret(&text[it.0..]));
        if names.any(|name| {
            merged
                .secret_values
                .contains_key(&(key.0.clone(), name.to_owned()))
        }) {
            versions.remove(key);
        }
    }
    versions.extend(new);
    for (project, files) in &mut merged.sources {
        let own = versions.iter().filter(|it| it.0.0 == *project);
        let mut own: BTreeMap<_, _> = own
            .filter_map(|(key, version)| Some((key.1.clone(), version.clone()?)))
            .collect();
        for context in files.iter_mut().rev().flat_map(|it| &mut it.context) {
            context.secrets = std::mem::take(&mut own);
        }
    }
}

impl Deployer<'_> {
    /// Makes the jobs refer to exact versions of their secrets, so that a plan shows a changed value. With `stores`,
    /// the file's new values are stored.
    pub(crate) async fn settle_secrets(
        self,
        wanted: &mut DesiredJobs,
        stores: bool,
    ) -> Result<(), DeployError> {
        self.pin_secrets(&mut wanted.jobs).await?;
        self.check_hidden_certificates(&wanted.merged).await?;
        if wanted.certificates.is_empty()
            && wanted.merged.secret_values.is_empty()
            && wanted.jobs.iter().all(|it| it.with_values.is_none())
        {
            record_versions(&mut wanted.merged, SortedMap::new());
            return Ok(());
        }
        let mut settlement = Settlement {
            merged: &wanted.merged,
            versions: SortedMap::new(),
            deployer: self,
            stores,
            jobs: self.client.jobs().await?.items,
        };
        for one in &mut wanted.jobs {
            settlement.job(one).await?;
        }
        for ((project, name), pem) in &wanted.certificates {
            settlement.certificate(project, name, pem).await?;
        }
        settlement.unused_values(&wanted.certificates).await;
        let versions = settlement.versions;
        record_versions(&mut wanted.merged, versions);
        Ok(())
    }

    /// Warns of the stored TLS Secrets that a route names for the first time.
    async fn check_hidden_certificates(self, merged: &Merged) -> Result<(), ClientError> {
        for (project, name) in &merged.hidden_certificates {
            let (own, stored) = (
                format!("{TLS_PREFIX}{}", secret_name(name)),
                self.client.secrets().await?.items,
            );
            if !stored
                .iter()
                .any(|it| it.project == *project && it.name == own)
            {
                self.warn(&format!("the certificate of the Secret `{name}` is not installed; apply its manifest again"));
            }
        }
        Ok(())
    }

    /// Gives the references without a version the latest one.
    async fn pin_secrets(self, jobs: &mut [DesiredJob]) -> Result<(), DeployError> {
        if !jobs.iter().any(|one| has_secrets(&one.job)) {
            return Ok(());
        }
        let stored = self.client.secrets().await?.items;
        for DesiredJob { job, .. } in jobs {
            let project = job.project.clone().unwrap_or_default();
            let steps = job.init_steps.iter_mut().chain(&mut job.sidecars);
            for text in job
                .secrets
                .iter_mut()
                .chain(steps.flat_map(|it| &mut it.secrets))
            {
                // The references were validated with the job.
                let Ok(mut secret @ SecretRef { version: None, .. }) = text.parse() else {
                    continue;
                };
                let (name, mut all) = (&secret.name, stored.iter());
                let latest = all.rfind(|it| it.project == project && it.name == *name);
                let latest = latest.ok_or_else(|| {
                    let text = format!("no reachable admin node stores the secret `{name}`");
                    let remedy =
                        format!("store it with `starling secret set {name} --project '{project}'`");
                    ClientError::Refused(ApiError::new(codes::NOT_FOUND, text).with_remedy(remedy))
                })?;
                secret.version = latest.version.parse().ok();
                *text = secret.to_string();
            }
        }
        Ok(())
    }

    /// Removes the versions that `apply` stored for a project.
    pub(crate) async fn remove_secrets(&self, project: &str) -> Result<(), DeployError> {
        let is_absent = |error: &ClientError| matches!(error, ClientError::Refused(error) if error.code == codes::NOT_FOUND);
        let mut stored = self.client.secrets().await?.items;
        stored.retain(|it| it.project == project && it.from_file);
        stored.dedup_by(|one, other| one.name == other.name);
        for secret in stored {
            let request = RemoveSecret {
                project: secret.project,
                name: secret.name,
                // An owner may not have learned yet that its job was stopped.
                force: true,
                from_file: true,
            };
            match self.client.remove_secret(&request).await {
                Err(error) if !is_absent(&error) => return Err(error.into()),
                _ => self.note(&format!("removed secret {project}/{}", request.name)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::Asked;
    use crate::source::Source;

    /// The references and values of a file's first job, after checking that the job no longer contains a value.
    fn sealed(text: &str) -> Vec<String> {
        let mut source = Source::parse("file.yaml", text, Asked::default()).unwrap();
        let one = &mut source.wanted.jobs[0];
        let before = one.job.clone();
        withhold(one);
        let rest = serde_json::to_string(&one.job).unwrap();
        assert!(!rest.contains("hunter"), "{rest}");
        let values = values(one, &before).unwrap().into_iter();
        put_back(&mut one.job, &before);
        assert_eq!(one.job, before);
        let line = |(secret, value, _): (SecretRef, _, _)| {
            format!(
                "{}:{secret} {}",
                secret.step,
                String::from_utf8(value).unwrap()
            )
        };
        values.map(line).collect()
    }

    #[test]
    fn compose_secrets_are_withheld_also_from_sidecars() {
        let text = "name: shop
services:
  vpn: {image: a, secrets: [{source: key, target: /etc/key, mode: '0400'}]}
  web: {image: b, network_mode: 'service:vpn', secrets: [db, api], configs: [plain]}
secrets: {db: {content: hunter1}, key: {content: hunter2}, api: {external: true, name: token}}
configs: {plain: {content: public}}";
        let expected = [
            "vpn:key,file=/etc/key,mode=400 hunter2",
            ":db,file=/run/secrets/db,mode=444 hunter1",
        ];
        assert_eq!(sealed(text), expected);
        let source = Source::parse("file.yaml", text, Asked::default()).unwrap();
        assert_eq!(
            source.wanted.jobs[0].job.secrets,
            ["token,file=/run/secrets/api,mode=444"]
        );
    }

    #[test]
    fn a_job_from_before_secrets_is_converted_only_if_it_restarts_anyway() {
        let mut existing = starling_fixtures::samples::detail();
        let job = &mut existing.spec;
        *job = JobRequest::new(["serve"]);
        (job.name, job.project) = (Some("web".into()), Some("shop".into()));
        job.restart = Some(starling_api::RestartPolicy::Always);
        job.env.insert("PASSWORD".into(), "hunter1".into());
        let summary = &mut existing.summary;
        (summary.name, summary.project) = ("web".into(), "shop".into());
        summary.state = JobState::Active;
        let mut wanted = DesiredJob::alone(existing.spec.clone());
        assert!(keeps_tasks(&wanted, &existing));
        wanted.job.count = 2;
        assert!(keeps_tasks(&wanted, &existing));
        wanted.job.env.insert("PASSWORD".into(), "hunter2".into());
        assert!(!keeps_tasks(&wanted, &existing));
    }

    #[test]
    fn kubernetes_secrets_are_withheld_in_every_form() {
        let text = "apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {A: hunter1, B: hunter2}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: plain}
data: {c: public}
---
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  initContainers:
  - {name: init, image: a, volumeMounts: [{name: v, mountPath: /a, subPath: A}]}
  containers:
  - name: main
    image: a
    envFrom: [{secretRef: {name: db}}]
    env:
    - {name: B, value: public}
    - {name: C, valueFrom: {secretKeyRef: {name: db, key: B}}}
    - {name: URL, value: 'pg://$(C)@db'}
    volumeMounts: [{name: v, mountPath: /v}]
  volumes:
  - {name: v, projected: {sources: [{secret: {name: db}}, {configMap: {name: plain}}]}}";
        let expected = [
            ":db.A,env=A hunter1",
            ":db.B,env=C hunter2",
            ":web.URL,env=URL pg://hunter2@db",
            ":db.A,file=/v/A,mode=644 hunter1",
            ":db.B,file=/v/B,mode=644 hunter2",
            "init:db.A,file=/a,mode=644 hunter1",
        ];
        assert_eq!(sealed(text), expected);
    }
}
