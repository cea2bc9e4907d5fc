//! Export and import of the class table.

use starling_api::{ApiError, ClassTable, ClassesImported, TableCell, TableClass};
use starling_engine::Engine;
use starling_sorted::{Order as _, SortedSet};
use starling_wire::Total;
use starling_wire::observation::{ImportedCell, column_of};
use starling_wire::pairs::PairColumn;

/// The size of a cell or a class as JSON, excluding its name, in bytes.
const OVERHEAD_BYTES: usize = 80;

/// The size of a table.
#[derive(Clone, Copy, Default)]
struct Size {
    cells: usize,
    pair_cells: usize,
    bytes: usize,
}

impl Size {
    fn with(mut self, class: &TableClass) -> Self {
        // Escaping at most doubles a name, because it has no control characters.
        let bytes = |name: &str| OVERHEAD_BYTES + name.len() + name.matches(['"', '\\']).count();
        self.bytes += bytes(&class.name);
        for cell in &class.cells {
            self.bytes += bytes(&cell.column);
            match PairColumn::parse(&cell.column) {
                Some(_) => self.pair_cells += 1,
                None => self.cells += 1,
            }
        }
        self
    }

    const fn has_too_many_cells(self) -> bool {
        self.cells > ClassTable::MAX_CELLS || self.pair_cells > ClassTable::MAX_PAIR_CELLS
    }
}

/// The best-measured classes that fit in one table.
pub fn export(engine: &Engine) -> ClassTable {
    let (table, now) = (engine.gossip().observations(), engine.gossip().date());
    let classes = table
        .classes()
        .map(|name| class(name, table.export(name, now)));
    fill(classes.filter(|class| !class.cells.is_empty()).collect())
}

fn class(name: &str, totals: Vec<Total>) -> TableClass {
    let cell = |total: Total| TableCell {
        column: total.column,
        mean: total.mean,
        variance: total.variance,
        count: total.count,
    };
    TableClass {
        name: name.to_owned(),
        cells: totals.into_iter().map(cell).collect(),
    }
}

fn fill(mut classes: Vec<TableClass>) -> ClassTable {
    let values = |class: &TableClass| {
        class
            .cells
            .iter()
            .map(|cell| u64::from(cell.count))
            .sum::<u64>()
    };
    classes.order_by_cached_key(|class| std::cmp::Reverse(values(class)));
    let (mut table, mut size) = (ClassTable::new(Vec::new()), Size::default());
    for class in classes {
        let larger = size.with(&class);
        if larger.has_too_many_cells() || larger.bytes > ClassTable::MAX_BYTES {
            table.omitted += 1;
        } else {
            size = larger;
            table.classes.push(class);
        }
    }
    table
}

/// Validates a table. One invalid cell rejects all of it.
pub fn validate(table: &ClassTable) -> Result<Vec<ImportedCell>, ApiError> {
    const REMEDY: &str = "use a file that `starling classes export` wrote";
    if table.version != ClassTable::VERSION {
        let problem = format!(
            "the class table has version {}, but this node reads version {}",
            table.version,
            ClassTable::VERSION
        );
        return Err(ApiError::invalid("version", problem, "upgrade this node"));
    }
    if table
        .classes
        .iter()
        .fold(Size::default(), Size::with)
        .has_too_many_cells()
    {
        let problem = format!(
            "the class table has more than {} cells or {} pair cells",
            ClassTable::MAX_CELLS,
            ClassTable::MAX_PAIR_CELLS
        );
        return Err(ApiError::invalid("classes", problem, REMEDY));
    }
    let (mut cells, mut seen) = (Vec::new(), SortedSet::new());
    for (at, class) in table.classes.iter().enumerate() {
        for (index, cell) in class.cells.iter().enumerate() {
            let invalid = |problem: String| {
                ApiError::invalid(&format!("classes[{at}].cells[{index}]"), problem, REMEDY)
            };
            if !seen.insert((&class.name, &cell.column)) {
                return Err(invalid("the class has this column twice".to_owned()));
            }
            let total = Total {
                column: cell.column.clone(),
                mean: cell.mean,
                variance: cell.variance,
                count: cell.count,
            };
            let cell = ImportedCell::new(&class.name, total);
            cells.push(
                cell.map_err(|field| invalid(format!("its {field} is invalid or out of range")))?,
            );
        }
    }
    Ok(cells)
}

/// Keeps the cells that this version supports and for which the cluster has no measurements.
pub fn select(engine: &Engine, cells: Vec<ImportedCell>) -> (Vec<ImportedCell>, ClassesImported) {
    let (table, now) = (engine.gossip().observations(), engine.gossip().date());
    let (mut new, mut result) = (Vec::new(), ClassesImported::default());
    for class in cells.chunk_by(|a, b| a.class() == b.class()) {
        let known = class
            .first()
            .map_or_else(Vec::new, |cell| table.export(cell.class(), now));
        let before = result.imported;
        for cell in class {
            let column = &cell.total().column;
            if column_of(column).is_none() && PairColumn::parse(column).is_none() {
                result.unsupported += 1;
            } else if known.iter().any(|known| known.column == *column) {
                result.known += 1;
            } else {
                result.imported += 1;
                new.push(cell.clone());
            }
        }
        result.classes += u32::from(result.imported > before);
    }
    (new, result)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(name: &str, columns: impl Iterator<Item = String>, count: u32) -> TableClass {
        let total = |column| Total {
            column,
            mean: -1.234_567_8e-5,
            variance: 1.234_567_8e-5,
            count,
        };
        class(name, columns.map(total).collect())
    }

    #[test]
    fn an_export_keeps_the_best_measured_classes_and_can_be_imported() {
        let class = |at: u32| {
            let platforms =
                (0..8).map(|platform| format!("platform:{platform}{}", "\"".repeat(110)));
            let pairs = (0..24).map(|other| format!("beside:ffff/{:x}", 0x1000 + other));
            measured(&format!("class-{at}"), platforms.chain(pairs), 999_000 + at)
        };
        let table = fill((0..100).map(class).collect());
        assert_eq!(table.classes[0].name, "class-99");
        assert!(table.omitted > 0 && table.classes.len() + table.omitted as usize == 100);
        assert!(serde_json::to_vec(&table).is_ok_and(|json| json.len() <= ClassTable::MAX_BYTES));
        assert!(validate(&table).is_ok_and(|cells| cells.len() == 32 * table.classes.len()));
    }

    #[test]
    fn an_invalid_table_is_rejected_with_the_place_of_the_error() {
        type Change = fn(&mut ClassTable);
        let cases: [(&str, Change); 7] = [
            ("version 2", |table| table.version = 2),
            ("its class is", |table| {
                table.classes[0].name = "a\u{1b}[2J".into()
            }),
            ("classes[0].cells[1]", |table| {
                table.classes[0].cells[1].mean = f32::INFINITY
            }),
            ("its variance is", |table| {
                table.classes[0].cells[0].variance = -1.0
            }),
            ("its count is", |table| table.classes[0].cells[0].count = 0),
            ("twice", |table| {
                table.classes.push(table.classes[0].clone())
            }),
            ("more than 512", |table| {
                table
                    .classes
                    .push(measured("b", (0..512).map(|at| at.to_string()), 1))
            }),
        ];
        for (expected, change) in cases {
            let columns = ["threads", "beside:1/2"].map(str::to_owned);
            let mut table = ClassTable::new(vec![measured("a", columns.into_iter(), 3)]);
            assert!(validate(&table).is_ok());
            change(&mut table);
            let error = format!("{:?}", validate(&table).err());
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
