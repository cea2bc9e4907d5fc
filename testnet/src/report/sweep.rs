//! Reports of a sweep over one key: a combined table, one CSV file, and plots against the key's values.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use starling_sorted::Order as _;

use super::figures::Figure;
use super::html::{escape, head};
use super::plot::{Curves, PlotError};
use super::write::{ReportError, file};
use super::{Report, Run, ink, named, names};
use crate::scenario::amount;

/// Measures that are plotted if the runs have them.
const DRAWN: [&str; 8] = [
    "service_full",
    "again_p50",
    "noticed_p50",
    "duplicate_seconds",
    "response_mean",
    "response_p99",
    "slowdown_mean",
    "performance_mean",
];

/// A study over one key of a scenario.
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The key.
    pub key: String,
    /// Each value as the user wrote it, with its report.
    pub points: Vec<(String, Report)>,
}

impl Sweep {
    /// Formats one table with a row for each policy and value.
    pub fn table(&self, color: bool) -> String {
        format!("{}\n{}", self.key, self.combined().table(color))
    }

    /// One report in which each pair of a policy and a value is a policy.
    fn combined(&self) -> Report {
        let all = self.points.iter().flat_map(|(value, report)| {
            let rename = move |run: &Run| {
                let policy = format!("{}, {value}", run.policy);
                Run {
                    policy,
                    ..run.clone()
                }
            };
            report.runs().map(rename)
        });
        Report::new(String::new(), String::new(), all.collect())
    }

    /// One line per value, policy, seed and measure: `KEY,policy,seed,measure,unit,value`.
    ///
    /// # Errors
    ///
    /// If a line cannot be written.
    pub fn csv(&self) -> Result<String, csv::Error> {
        let mut writer = csv::Writer::from_writer(Vec::new());
        writer.write_record([&*self.key, "policy", "seed", "measure", "unit", "value"])?;
        for (given, report) in &self.points {
            for run in report.runs() {
                let seed = run.seed.to_string();
                for name in names() {
                    if let Some(value) = run.measures.get(name.name) {
                        let value = value.to_string();
                        let record = [given, &run.policy, &seed, name.name, name.unit, &value];
                        writer.write_record(record)?;
                    }
                }
            }
        }
        let bytes = writer.into_inner().map_err(|error| error.into_error())?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// A list with an object for each value: the key's name with the value, and `report`.
    ///
    /// # Errors
    ///
    /// If the JSON cannot be written.
    pub fn json(&self) -> Result<String, serde_json::Error> {
        let points = self.points.iter().map(|(value, report)| {
            let (key, value) = (
                serde_json::to_string(&self.key)?,
                serde_json::to_string(value)?,
            );
            Ok(format!(
                "{{{key}:{value},\"report\":{}}}",
                report.json()?.trim_end()
            ))
        });
        let points = points.collect::<Result<Vec<_>, serde_json::Error>>()?;
        Ok(format!("[{}]\n", points.join(",")))
    }

    /// Plots each measure against the values, if those are numbers or durations. Returns measure names and standalone
    /// SVGs.
    ///
    /// # Errors
    ///
    /// If one cannot be drawn.
    pub fn plots(&self) -> Result<Vec<(&'static str, String)>, PlotError> {
        let policies = self.policies();
        let plots = self.figures()?.into_iter();
        Ok(plots
            .map(|figure| (figure.file, ink::whole(&figure.svg, &policies)))
            .collect())
    }

    fn policies(&self) -> Vec<&str> {
        let first = self.points.iter().take(1);
        let policies = first.flat_map(|(_, report)| &report.policies);
        policies.map(|policy| &*policy.name).collect()
    }

    fn figures(&self) -> Result<Vec<Figure>, PlotError> {
        let points = self.points.iter();
        let along = points.map(|(value, report)| Some((number(value)?, report)));
        let mut along: Vec<_> = along.collect::<Option<_>>().unwrap_or_default();
        along.order_by(|a, b| a.0.0.total_cmp(&b.0.0));
        let unit = along.iter().find_map(|((_, unit), _)| *unit);
        let x = unit.map_or_else(|| self.key.clone(), |unit| format!("{}, {unit}", self.key));
        let mut figures = Vec::new();
        for name in DRAWN.into_iter().filter_map(named) {
            let (mut lines, mut intervals) = (Vec::new(), Vec::new());
            for (at, policy) in self.policies().into_iter().enumerate() {
                let means = along.iter().filter_map(|((x, _), report)| {
                    Some((at, *x, report.policy(policy)?.estimate(name.name)?))
                });
                let means: Vec<_> = means.collect();
                if means.len() > 1 {
                    lines.push((at, means.iter().map(|(_, x, y)| (*x, y.mean)).collect()));
                    intervals.extend(means);
                }
            }
            let policies = lines.iter().map(|(at, _)| *at).collect();
            let curves = Curves {
                x: &x,
                y: &name.with_unit(),
                log: false,
                lines,
                marks: &[],
                intervals,
            };
            figures.extend(curves.svg()?.map(|svg| Figure {
                file: name.name,
                title: name.label(),
                svg,
                legend: true,
                policies,
                note: name.meaning.to_owned(),
            }));
        }
        Ok(figures)
    }

    /// The overview page: links to each value's report, the plots and a table.
    fn html(&self) -> Result<String, PlotError> {
        let all = self.combined();
        let title = format!("{}: {}", all.facts.name, self.key);
        let mut page = head(&title, self.policies().len());
        let links = self.points.iter().map(|(value, _)| {
            let directory = self.directory(value);
            format!(
                "<a href=\"./{directory}/report.html\">{}</a>",
                escape(value)
            )
        });
        let _ = writeln!(
            page,
            "<p>Bars and ± are 95% confidence intervals over seeds. Reports by value: {}.</p>\n</header>",
            links.collect::<Vec<_>>().join(", ")
        );
        if let Some((_, first)) = self.points.first() {
            for figure in self.figures()? {
                first.figure(&mut page, &figure);
            }
        }
        all.measures(&mut page, "Results", &all.columns().concat());
        Ok(page + "</body>\n</html>\n")
    }

    /// The name of a value's directory. The value may contain arbitrary characters.
    fn directory(&self, value: &str) -> String {
        let is_plain = |c: char| c.is_alphanumeric() || "._-=".contains(c);
        format!("{}={value}", self.key).replace(|c| !is_plain(c), "_")
    }

    /// Writes `index.html`, `sweep.csv`, a plot of each measure, and each value's report in its own subdirectory.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be generated or written. Files written before the failure remain.
    pub fn write(&self, dir: &Path) -> Result<Vec<PathBuf>, ReportError> {
        let mut files = Vec::new();
        for (value, report) in &self.points {
            files.extend(report.write(&dir.join(self.directory(value)))?);
        }
        let plots = self.plots()?.into_iter();
        let plots = plots.map(|(measure, svg)| (format!("{measure}.svg"), svg));
        let overview = [("sweep.csv", self.csv()?), ("index.html", self.html()?)];
        for (name, text) in plots.chain(overview.map(|(name, text)| (name.to_owned(), text))) {
            let path = dir.join(name);
            fs::write(&path, text).map_err(file("cannot write", &path))?;
            files.push(path);
        }
        Ok(files)
    }
}

/// Converts a value to an axis position and its unit. Durations are in seconds.
fn number(value: &str) -> Option<(f64, Option<&'static str>)> {
    let value = value.trim_matches('"');
    let time = || {
        amount::time(value)
            .ok()
            .map(|time| (time.as_secs_f64(), Some("s")))
    };
    value.parse().ok().map(|plain| (plain, None)).or_else(time)
}

#[cfg(test)]
mod tests {
    use super::super::sample::report;
    use super::*;

    fn sweep(values: [&str; 2]) -> Sweep {
        Sweep {
            key: "workload.load".to_owned(),
            points: values.map(|value| (value.to_owned(), report())).into(),
        }
    }

    #[test]
    fn a_study_has_one_table_and_one_file_of_all_values() {
        let sweep = sweep(["0.5", "0.9"]);
        let csv = sweep.csv().unwrap();
        assert!(csv.starts_with("workload.load,policy,seed,measure,unit,value\n0.5,random,1,"));
        assert!(csv.contains("\n0.9,starling,3,"));
        let table = sweep.table(false);
        assert!(
            table.contains("random, 0.5") && table.contains("starling, 0.9"),
            "{table}"
        );
        let json: serde_json::Value = serde_json::from_str(&sweep.json().unwrap()).unwrap();
        assert_eq!(json[1]["workload.load"], "0.9");
        assert_eq!(json[1]["report"]["format"], 1);
    }

    #[test]
    fn only_numeric_and_duration_sweeps_are_plotted() {
        for (values, x) in [
            (["0.5", "0.9"], "workload.load\n"),
            (["\"1s\"", "2m"], "workload.load, s\n"),
        ] {
            let plots = sweep(values).plots().unwrap();
            let (_, svg) = plots.iter().find(|plot| plot.0 == "response_mean").unwrap();
            // A marker and an interval for each of three policies and two values.
            assert_eq!(svg.matches("<circle").count(), 6);
            assert_eq!(svg.matches("opacity=\"0.4\"").count(), 6);
            assert!(svg.contains(x) && svg.contains("p2c &lt;live&gt;"), "{svg}");
        }
        assert!(sweep(["keep", "stop"]).plots().unwrap().is_empty());
    }

    #[test]
    fn all_files_are_written_under_one_directory() {
        let root = tempfile::tempdir().unwrap();
        let files = sweep(["0.5", "a/b"]).write(root.path()).unwrap();
        assert!(root.path().join("sweep.csv").is_file());
        assert!(root.path().join("workload.load=a_b/report.json").is_file());
        let page = fs::read_to_string(root.path().join("index.html")).unwrap();
        assert!(page.contains("href=\"./workload.load=a_b/report.html\">a/b<"));
        assert!(page.contains("p2c &lt;live&gt;, 0.5") && !page.contains("<live>"));
        assert!(files.iter().all(|file| file.is_file()));
    }
}
