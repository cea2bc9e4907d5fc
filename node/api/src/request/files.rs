//! The entries of the key `files`.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

/// A file or directory to place in a task before it starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum FileRequest {
    /// `PATH` or `PATH:DEST`, where `PATH` is on the client's machine. Only for job files and the command line, which
    /// upload the content first.
    Short(String),
    /// The table form.
    Long(FileEntry),
}

/// Implemented manually so that errors name the field of the table form.
impl<'de> Deserialize<'de> for FileRequest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Form;

        impl<'de> Visitor<'de> for Form {
            type Value = FileRequest;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("PATH:DEST, or a table with `dest` and one of `path` and `text`")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<FileRequest, E> {
                Ok(FileRequest::Short(text.to_owned()))
            }

            fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<FileRequest, M::Error> {
                FileEntry::deserialize(MapAccessDeserializer::new(map)).map(FileRequest::Long)
            }
        }

        deserializer.deserialize_any(Form)
    }
}

/// The table form of a `files` entry. Job files give the content with one of `path`, `text`, `base64` and `entries`.
/// API requests give the `hash` and `size` of uploaded content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FileEntry {
    /// File or directory on the client's machine, relative to the job file. Cannot be combined with `text` or `hash`.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Inline file content. Requires `dest`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Inline binary content in Base64. Requires `dest`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// Inline directory: its files by relative path. Requires `dest`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries: Option<BTreeMap<String, InlineFile>>,
    /// Hash of content that was uploaded to the node. Required in API requests; the command line sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// Total size of the uploaded files, in bytes. Required with `hash`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// Destination, relative to the task directory. In a container it can be an absolute path, which is mounted
    /// read-only. Default: the last component of `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dest: Option<String>,
    /// File permissions in octal, for example `"644"`. Default: the permissions of `path`, or else `"644"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}

/// A file of an inline directory. Without `text` or `base64` it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InlineFile {
    /// File content. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Binary content in Base64. Cannot be combined with `text`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// File permissions in octal. Default: the `mode` of the directory's entry in `files`, or else `"644"`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
}
