//! The readers' messages advise the user of `apply`. A followed project has other remedies.

/// The parts of messages that are replaced. A pattern may have one `*`, which stands for the same text in both.
const REMEDIES: [(&str, &str); 16] = [
    ("add its manifest with another `-f`", "commit its manifest"),
    (
        "choose one with -f FILE, or merge them with one -f each",
        "choose one with --path",
    ),
    ("choose one with -f FILE", "choose one with --path"),
    (
        "is not read because -f is set; to merge it, use `*`",
        "is not read; to merge it, give its directory as --path",
    ),
    (
        "apply them separately",
        "follow each with its own --path and --project",
    ),
    (
        "add the files with the Deployment",
        "choose a --path that has the Deployment",
    ),
    ("with `--profile *`", "with `COMPOSE_PROFILES=*` in .env"),
    (
        "add --prune to stop * first",
        "stop * first with `starling stop`",
    ),
    (
        "pipe the output of `kubectl kustomize` to `starling apply -f -`",
        "follow the directory that it names with --path",
    ),
    (
        "pipe the output of `helm template` to `starling apply -f -`",
        "commit the output of `helm template` instead",
    ),
    (
        "decrypt the file with `sops -d`",
        "commit the plain text, or move the values to a Secret",
    ),
    (
        "`starling apply --take-over` stops",
        "run `starling apply --take-over` once, which stops",
    ),
    (
        "its next update, or `down` and `apply`, seals them",
        "its next update seals them",
    ),
    (
        "`: HOME is not set",
        "`: a followed project has no home directory; store its path as the secret HOME, or use an absolute path",
    ),
    ("apply fewer at a time", "split them into projects"),
    ("`apply` does not run", "`follow` does not run"),
];

fn replace(message: &str, pattern: &str, remedy: &str) -> String {
    let Some((begin, end)) = pattern.split_once('*') else {
        return message.replace(pattern, remedy);
    };
    let mut parts = message.split(begin);
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once(end) {
            Some((middle, rest)) => result.extend([&*remedy.replace('*', middle), rest]),
            None => result.extend([begin, part]),
        }
    }
    result
}

/// Adapts an error or a warning to a followed project.
pub(super) fn for_follow(message: &str, project: &str) -> String {
    let message = message.replace("set PROJECT/", &format!("set {project}/"));
    REMEDIES.iter().fold(message, |message, (pattern, remedy)| {
        replace(&message, pattern, remedy)
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use starling_deploy::Asked;
    use starling_deploy::source::Source;

    use super::*;

    #[test]
    fn the_readers_errors_name_no_flag_of_apply() {
        let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  containers:\n  \
                   - {name: a, image: a, envFrom: [{configMapRef: {name: none}}]}";
        let asked = Asked {
            project: Some("shop"),
            ..Asked::default()
        };
        for (text, remedy) in [
            (pod, "commit its manifest"),
            (
                "services: {a: {image: a, profiles: [media]}}",
                "`COMPOSE_PROFILES=media` in .env",
            ),
            (
                "apiVersion: v2\nkind: HelmRelease\nmetadata: {name: a}",
                "commit the output",
            ),
            (
                "apiVersion: v1\nkind: Kustomization\nmetadata: {name: a}",
                "with --path",
            ),
        ] {
            let error = Source::parse("file.yaml", text, asked)
                .unwrap_err()
                .to_string();
            let error = for_follow(&error, "shop");
            assert!(error.contains(remedy), "{error}");
            assert!(
                ["-f", "--profile", "apply"]
                    .iter()
                    .all(|flag| !error.contains(flag)),
                "{error}"
            );
        }
    }
}
