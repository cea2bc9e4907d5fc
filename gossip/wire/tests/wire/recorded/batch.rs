//! Samples of the messages about offers and keep-alive.

use starling_wire::Launch;
use starling_wire::batch::BatchMessage;
use starling_wire::jobs::JobMessage;

pub(crate) fn messages() -> [(&'static str, JobMessage); 3] {
    let task = super::task(1);
    let env = [("A".to_owned(), "b".to_owned())].into();
    let launch = Launch::new(vec!["true".to_owned()], env, Vec::new());
    [
        ("launch", BatchMessage::Launch(task, 7, launch)),
        ("renewed", BatchMessage::Renewed(task.job, Some(250))),
        ("find-renewal", BatchMessage::FindRenewal(task.job)),
    ]
    .map(|(name, message)| (name, message.into()))
}
