//! `starling services`: services and their endpoints.

use std::process::ExitCode;

use clap::Args;
use starling_api::ServiceView;

use crate::connect::Connect;
use crate::error::CliError;
use crate::output::{self, Style, Tone};
use crate::ps::silent;
use crate::table::Rows;

/// List services and their ready tasks
#[derive(Args, Debug)]
pub struct ServicesArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(crate) async fn services(args: ServicesArgs) -> Result<ExitCode, CliError> {
    let services = args.connect.client()?.services().await?;
    if args.json {
        output::json(&services)?;
        return Ok(ExitCode::SUCCESS);
    }
    if services.items.is_empty() {
        output::note("no service has a ready task that listens on a port");
    } else {
        output::line(&services_table(&services.items, Style::of_stdout()))?;
    }
    silent(&services.silent);
    Ok(ExitCode::SUCCESS)
}

fn services_table(services: &[ServiceView], style: Style) -> String {
    let mut rows = Rows::new(&["SERVICE", "TASK", "NODE", "PORTS", ">CONNECTIONS"]);
    for service in services {
        let name = match &service.project[..] {
            "" => service.name.clone(),
            project => format!("{project}/{}", service.name),
        };
        if service.endpoints.is_empty() {
            rows.row(
                Tone::Plain,
                [&name, "asleep", "-", "-", "0"].map(str::to_owned),
            );
        }
        for endpoint in &service.endpoints {
            let tcp = endpoint.ports.iter().map(ToString::to_string);
            let udp = endpoint.udp.iter().map(|port| format!("{port}/udp"));
            let ports: Vec<String> = tcp.chain(udp).collect();
            let cells = [
                name.clone(),
                endpoint.task.clone(),
                endpoint.node.label().to_owned(),
                ports.join(","),
                endpoint.connections.to_string(),
            ];
            rows.row(Tone::Plain, cells);
        }
    }
    rows.render(style)
}

#[cfg(test)]
mod tests {
    use starling_api::{EndpointView, NodeRef};

    use super::*;

    #[test]
    fn each_ready_task_has_a_row() {
        let endpoint = |task: &str, ports: &[u16]| EndpointView {
            task: task.into(),
            node: NodeRef {
                id: "1a2b".into(),
                name: "attic".into(),
            },
            ports: ports.into(),
            udp: vec![53],
            connections: 3,
        };
        let service = |project: &str, endpoints| ServiceView {
            name: "web".into(),
            project: project.into(),
            publish: Vec::new(),
            endpoints,
        };
        let services = [
            service("", vec![endpoint("a.0", &[80])]),
            service(
                "shop",
                vec![endpoint("b.0", &[80, 443]), endpoint("b.1", &[80])],
            ),
        ];
        let style = Style {
            colours: false,
            width: usize::MAX,
        };
        let table = services_table(&services, style);
        let lines: Vec<Vec<_>> = table
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines[1], ["web", "a.0", "attic", "80,53/udp", "3"]);
        assert_eq!(lines[2][3], "80,443,53/udp");
        assert_eq!(lines.len(), 4);
    }
}
