//! Renders a kustomization with the program `kustomize` or `kubectl`.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use starling_jobfile::kube::kustomization;
use starling_jobfile::text_file;

use super::Input;
use crate::DeployError;

/// Each program, with its subcommand.
const PROGRAMS: [(&str, &str); 2] = [("kustomize", "build"), ("kubectl", "kustomize")];
/// Maximum length of the program's error, in bytes.
const MAX_ERROR: u64 = 4_096;

/// The daemon limits the time and the memory of the whole process group.
pub(super) fn render(file: PathBuf, ignored: &[String]) -> Result<Input, DeployError> {
    let directory = Path::new(".").join(file.parent().unwrap_or(&file));
    let name = file.display().to_string();
    kustomization::admit(file, ignored)?;
    let failed = |problem: String| DeployError::Usage(format!("{name}: {problem}"));
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let found = PROGRAMS.iter().find_map(|(program, subcommand)| {
        let mut candidates = std::env::split_paths(&paths).map(|path| path.join(program));
        Some((
            candidates.find(|path| path.is_absolute() && path.is_file())?,
            subcommand,
        ))
    });
    let (program, subcommand) = found.ok_or_else(|| {
        failed("the node that polls has neither `kustomize` nor `kubectl`; install one on each admin node".to_owned())
    })?;
    // Without variables it finds no plugin, no git and no configuration of the machine.
    let mut command = Command::new(program);
    command.env_clear().arg(subcommand).arg(directory);
    let text = output_of(command).map_err(|error| failed(error.to_string()))?;
    Ok(Input {
        name: format!("output of {name}"),
        text,
        default_project: None,
    })
}

fn output_of(mut command: Command) -> std::io::Result<String> {
    let (out, out_writer) = std::io::pipe()?;
    let (err, err_writer) = std::io::pipe()?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(out_writer)
        .stderr(err_writer)
        .spawn()?;
    // It holds the ends of the pipes.
    drop(command);
    let errors = std::thread::spawn(move || {
        let (mut err, mut text) = (err, String::new());
        (&mut err).take(MAX_ERROR).read_to_string(&mut text)?;
        std::io::copy(&mut err, &mut std::io::sink()).map(|_| text)
    });
    let text = text_file::read_from(out);
    let status = child.wait()?;
    let errors = errors.join().ok().and_then(Result::ok).unwrap_or_default();
    match text {
        Ok(_) if !status.success() => Err(std::io::Error::other(format!(
            "{status}: {}",
            errors.trim()
        ))),
        text => text,
    }
}
