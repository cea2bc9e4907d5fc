//! The file of `starling classes export` and `starling classes import`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The learned measurements of a cluster, from which another cluster can start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClassTable {
    /// Version of the format. Currently 1.
    pub version: u32,
    /// The classes, those with the most measurements first.
    pub classes: Vec<TableClass>,
    /// Number of classes that were omitted because the table was full.
    #[serde(default)]
    pub omitted: u32,
}

impl ClassTable {
    /// The current version of the format.
    pub const VERSION: u32 = 1;
    /// Maximum number of cells that describe a class by itself.
    pub const MAX_CELLS: usize = 512;
    /// Maximum number of cells that describe a class next to another.
    pub const MAX_PAIR_CELLS: usize = 1_536;
    /// Maximum size as compact JSON, in bytes.
    pub const MAX_BYTES: usize = 250 * 1024;

    /// Creates a table in the current version.
    pub const fn new(classes: Vec<TableClass>) -> Self {
        Self {
            version: Self::VERSION,
            classes,
            omitted: 0,
        }
    }
}

/// The measurements of one class.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TableClass {
    /// Class name.
    pub name: String,
    /// Measurements, one per column.
    pub cells: Vec<TableCell>,
}

/// The measurements of a class under one condition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TableCell {
    /// The condition, as in `/v1/classes`. In addition, `beside:PLATFORM/CLASS` is the run time next to another class, and
    /// `failed:PLATFORM/CLASS` counts failures there. Both names are hashed, and the class `0` means alone.
    pub column: String,
    /// Mean of the values, -20 to 20. Run times and slowdowns are natural logarithms.
    pub mean: f32,
    /// Variance of the values, 0 to 400.
    pub variance: f32,
    /// Number of values, 1 to 1,000,000.
    pub count: u32,
}

/// The result of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClassesImported {
    /// Number of classes of which at least one cell was imported.
    pub classes: u32,
    /// Number of cells that were imported.
    pub imported: u32,
    /// Number of cells that were skipped because the cluster already has measurements for them.
    pub known: u32,
    /// Number of cells that were skipped because this version does not know their kind of column.
    pub unsupported: u32,
}
