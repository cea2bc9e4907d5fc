//! The role that each route requires, and its entry in the audit log. A route without a row is refused.

use axum::http::Method;

use Access::{Admin, AdminSocket, Deployer, Job, Node, Project, Socket, Task, Viewer, Volume};
use Audited::{Change, Preview, Read, Routine};
use JobUse::{Output, RollBack, Run, Stop};

/// The callers that may use a route. A worker serves only `Viewer`, `Socket`, `Node`, sessions and task output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Every credential.
    Viewer,
    /// Every credential, and the token of a link.
    SignIn,
    /// Every credential. The handler checks the user of the session.
    Session,
    /// Every deployer. The handler checks the project.
    Deployer,
    /// Deployers of the project in the path.
    Project,
    /// Deployers of the project of the job in the path.
    Job(JobUse),
    /// The same for a task.
    Task(JobUse),
    /// Deployers of the project of the volume in the path.
    Volume,
    /// Admins. A worker accepts it for itself.
    Node,
    Admin,
    /// The Unix socket of an admin node.
    AdminSocket,
    /// The Unix socket of any node.
    Socket,
    /// The key of a user's one-time line.
    Invited,
}

/// The way in which a route uses a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobUse {
    /// Reads its output, which viewers may do too.
    Output,
    /// Stops it or reads its files.
    Stop,
    /// Starts or enters its tasks. A deployer must be allowed to submit the job.
    Run,
    /// Starts an earlier version. A deployer must be allowed to submit all retained versions.
    RollBack,
}

/// The requests of a route that the audit log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audited {
    /// None.
    Read,
    /// All, under this action.
    Change(&'static str),
    /// Only refusals, because clients repeat the request many times for one change.
    Routine(&'static str),
    /// Those that fail for any reason. The request changes nothing.
    Preview(&'static str),
}

#[rustfmt::skip]
pub(crate) const ROUTES: &[(&str, Access, Audited)] = &[
    ("GET /openapi.json",                 Viewer,       Read),
    ("GET /healthz",                      Viewer,       Read),
    ("GET /metrics",                      Viewer,       Read),
    ("GET /v1/addresses",                 Viewer,       Read),
    ("GET /v1/status",                    Viewer,       Read),
    ("GET /v1/events",                    Viewer,       Read),
    ("GET /v1/services",                  Viewer,       Read),
    ("GET /v1/traefik",                   Viewer,       Read),

    ("GET /v1/jobs",                      Viewer,       Read),
    ("POST /v1/jobs",                     Deployer,     Change("submit job")),
    ("POST /v1/estimate",                 Viewer,       Read),
    ("POST /v1/check",                    Deployer,     Preview("check jobs")),
    ("POST /v1/take-over",                Admin,        Change("take over from Compose")),
    ("POST /v1/plan",                     Deployer,     Preview("plan file")),
    ("POST /v1/apply",                    Deployer,     Change("apply file")),
    ("GET /v1/jobs/{id}",                 Viewer,       Read),
    ("GET /v1/jobs/{id}/image",           Viewer,       Read),
    ("GET /v1/jobs/{id}/performance",     Viewer,       Read),
    ("GET /v1/jobs/{id}/usage",           Viewer,       Read),
    ("GET /v1/jobs/{id}/logs",            Job(Output),  Read),
    ("GET /v1/jobs/{id}/file",            Job(Stop),    Read),
    ("GET /v1/jobs/{id}/results",         Job(Stop),    Read),
    ("GET /v1/jobs/{id}/results.tar",     Job(Stop),    Read),
    ("GET /v1/jobs/{id}/offers",          Job(Stop),    Read),
    ("POST /v1/jobs/{id}/stop",           Job(Stop),    Change("stop job")),
    ("DELETE /v1/jobs/{id}",              Job(Stop),    Change("remove job")),
    ("POST /v1/jobs/{id}/start",          Job(Run),     Change("start job")),
    ("POST /v1/jobs/{id}/restart",        Job(Run),     Change("restart job")),
    ("POST /v1/jobs/{id}/rollback",       Job(RollBack), Change("roll back job")),
    ("POST /v1/jobs/{id}/promote",        Job(Run),     Change("promote update")),
    ("POST /v1/jobs/{id}/scale",          Job(Run),     Change("scale job")),
    ("POST /v1/jobs/{id}/trigger",        Job(Run),     Change("trigger job")),
    ("POST /v1/jobs/{id}/retry",          Job(Run),     Change("retry job")),
    ("POST /v1/jobs/{id}/retarget",       Job(Run),     Change("retarget job")),
    ("POST /v1/jobs/{id}/unpin",          Job(Run),     Change("unpin job")),
    ("POST /v1/jobs/{id}/renew",          Job(Stop),    Routine("renew job")),

    ("GET /v1/tasks/{id}/why",            Viewer,       Read),
    ("GET /v1/tasks/{id}/logs",           Task(Output), Read),
    ("GET /v1/tasks/{id}/results",        Task(Stop),   Read),
    ("GET /v1/tasks/{id}/results.tar",    Task(Stop),   Read),
    ("POST /v1/tasks/{id}/stop",          Task(Stop),   Change("stop task")),
    ("POST /v1/tasks/{id}/restart",       Task(Run),    Change("restart task")),
    ("POST /v1/tasks/{id}/launch",        Task(Run),    Change("launch task")),
    ("POST /v1/tasks/{id}/decline",       Task(Stop),   Routine("decline offer")),
    ("POST /v1/tasks/{id}/exec",          Task(Run),    Change("exec in task")),
    // Only the client that opened a session knows its ID.
    ("POST /v1/exec/{session}",           Deployer,     Routine("send exec input")),

    // The hash of a content grants access to it. No response shows a deployer the hashes of other projects.
    ("POST /v1/content",                  Deployer,     Routine("upload content")),
    ("POST /v1/content/tar",              Deployer,     Routine("upload content")),
    ("PUT /v1/content/{hash}",            Deployer,     Routine("upload content")),
    ("PUT /v1/chunks/{hash}",             Deployer,     Routine("upload content")),
    ("GET /v1/content/{hash}",            Deployer,     Read),
    ("GET /v1/chunks/{hash}",             Deployer,     Read),

    ("GET /v1/secrets",                   Deployer,     Read),
    ("POST /v1/secrets/set",              Deployer,     Change("set secret")),
    ("POST /v1/secrets/remove",           Deployer,     Change("remove secret")),
    ("GET /v1/backups",                      Admin,        Read),
    ("GET /v1/backups/status",               Admin,        Read),
    ("POST /v1/backups/init",                Admin,        Change("init backups")),
    ("POST /v1/backups/set",                 Admin,        Change("set backups")),
    ("POST /v1/backups/run",                 Admin,        Change("back up")),
    ("POST /v1/backups/verify",              Admin,        Change("verify backup")),
    ("POST /v1/backups/restore",             Admin,        Change("restore backup")),
    ("GET /v1/certificates",              Admin,        Read),
    ("POST /v1/certificates/add",         Admin,        Change("add certificate")),
    ("POST /v1/certificates/remove",      Admin,        Change("remove certificate")),
    ("GET /v1/projects",                  Viewer,       Read),
    ("POST /v1/projects/set",             Admin,        Change("set project")),
    ("POST /v1/projects/{name}/down",     Project,      Change("stop project")),
    ("POST /v1/projects/{name}/stop",     Project,      Change("stop services")),
    ("GET /v1/projects/{name}/declared",  Viewer,       Read),
    ("POST /v1/projects/{name}/declared", Project,      Change("declare services")),
    ("GET /v1/projects/{name}/history",   Project,      Read),
    ("GET /v1/projects/{name}/source",    Project,      Read),
    ("POST /v1/projects/{name}/rollback", Project,      Change("roll back project")),
    ("POST /v1/projects/{name}/follow",   Project,      Change("follow repository")),
    ("POST /v1/projects/{name}/unfollow", Project,      Change("stop following")),
    ("GET /v1/follows",                   Deployer,     Read),
    ("POST /v1/images/check",             Deployer,     Preview("check images")),
    ("POST /v1/images/pull",              Deployer,     Change("pull images")),
    ("GET /v1/allocations",               Viewer,       Read),
    ("POST /v1/rebalance",                Admin,        Change("rebalance")),

    ("GET /v1/volumes",                   Viewer,       Read),
    ("GET /v1/volumes/status",            Viewer,       Read),
    ("GET /v1/volumes/{name}/inspect",    Viewer,       Read),
    ("POST /v1/volumes/{name}/remove",    Volume,       Change("remove volume")),
    ("POST /v1/volumes/{name}/copy",      Volume,       Change("copy volume")),
    ("POST /v1/volumes/{name}/export",    Volume,       Change("export volume")),
    // An archive sets the owners and modes of files on the node.
    ("POST /v1/volumes/{name}/import",    Admin,        Change("import volume")),
    ("POST /v1/volumes/{name}/promote",   Admin,        Change("promote volume")),
    ("POST /v1/volumes/{name}/adopt",     Admin,        Change("adopt volume")),
    ("POST /v1/volumes/forget",           Admin,        Change("forget volume")),

    ("GET /v1/nodes",                     Viewer,       Read),
    ("GET /v1/nodes/{id}/usage",          Viewer,       Read),
    ("GET /v1/links",                     Viewer,       Read),
    ("GET /v1/partitions",                Viewer,       Read),
    ("GET /v1/residents",                 Viewer,       Read),
    ("GET /v1/targets",                   Viewer,       Read),
    ("POST /v1/nodes/{id}/drain",         Node,         Change("drain node")),
    ("POST /v1/nodes/{id}/undrain",       Node,         Change("undrain node")),
    ("POST /v1/nodes/{id}/leave",         Node,         Change("leave cluster")),
    ("DELETE /v1/nodes/{id}",             Admin,        Change("remove node")),
    ("POST /v1/nodes/{id}/labels",        Admin,        Change("label node")),
    ("POST /v1/nodes/{id}/replace",       Admin,        Change("replace node")),
    ("GET /v1/ingress",                   Viewer,       Read),
    ("POST /v1/ingress",                  Admin,        Change("set ingress")),
    ("POST /v1/ingress/reset",            Admin,        Change("reset ingress")),
    ("GET /v1/upgrade",                   Viewer,       Read),
    ("POST /v1/upgrade",                  Admin,        Change("upgrade nodes")),
    ("POST /v1/upgrade/halt",             Admin,        Change("halt upgrade")),

    ("GET /v1/classes",                   Viewer,       Read),
    ("GET /v1/interference",              Viewer,       Read),
    ("GET /v1/classes/export",            Admin,        Read),
    ("POST /v1/classes/import",           Admin,        Change("import classes")),
    ("POST /v1/classes/forget",           Admin,        Change("forget class")),
    ("GET /v1/snapshot",                  Viewer,       Read),
    ("GET /v1/whatif",                    Viewer,       Read),
    ("GET /v1/faults",                    Viewer,       Read),
    ("POST /v1/faults",                   Admin,        Change("inject faults")),
    ("DELETE /v1/faults",                 Admin,        Change("end faults")),

    ("GET /v1/trust",                     Viewer,       Read),
    ("POST /v1/trust",                    Admin,        Change("change membership")),
    ("POST /v1/trust/recover",            Socket,       Change("use recovery key")),
    ("GET /v1/token",                     AdminSocket,  Change("print join token")),
    ("POST /v1/join",                     Socket,       Change("join cluster")),
    ("POST /v1/page",                     Socket,       Change("print API token")),

    ("GET /v1/access",                    Viewer,       Read),
    ("GET /v1/users",                     Admin,        Read),
    ("POST /v1/users",                    Admin,        Change("add user")),
    ("DELETE /v1/users/{name}",           Admin,        Change("remove user")),
    ("POST /v1/access/key",               Access::Invited, Change("register key")),
    ("GET /v1/sessions",                  Access::Session, Read),
    ("POST /v1/sessions",                 Access::SignIn,  Change("sign in")),
    ("DELETE /v1/sessions/{id}",          Access::Session, Change("end session")),
    ("GET /v1/audit",                     Admin,        Read),
];

/// Finds the row of a route by its path template.
pub(crate) fn find(method: &Method, template: &str) -> Option<(Access, Audited)> {
    // The router answers HEAD with the handler of GET.
    let method = match *method {
        Method::HEAD => "GET",
        _ => method.as_str(),
    };
    let mut rows = ROUTES.iter();
    let row = rows.find(|(route, ..)| route.split_once(' ') == Some((method, template)))?;
    Some((row.1, row.2))
}

/// Whether any method of a path template has a row.
pub(crate) fn is_declared(template: &str) -> bool {
    let mut paths = ROUTES
        .iter()
        .filter_map(|(route, ..)| route.split_once(' '));
    paths.any(|(_, path)| path == template)
}
