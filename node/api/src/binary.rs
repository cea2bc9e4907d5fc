//! Base64 for the output and the input of tasks, of which `starling cp` carries gigabytes.

use base64::Engine;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn engine() -> &'static impl Engine {
    use base64::engine::{Simd, general_purpose::PAD};
    use std::sync::LazyLock;

    static ENGINE: LazyLock<Simd> = LazyLock::new(|| Simd::standard(PAD));
    &*ENGINE
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn engine() -> &'static impl Engine {
    &base64::engine::general_purpose::STANDARD
}

pub(crate) fn encode(bytes: &[u8]) -> String {
    engine().encode(bytes)
}

pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    engine().decode(text).ok()
}

/// Serialises a field with Base64. JSON gets it verbatim, because the search for characters to escape takes several times
/// as long as the encoding.
pub(crate) fn serialize<S: Serializer>(
    field: &Option<String>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let text = field.as_ref().filter(|_| serializer.is_human_readable());
    // Another node may have sent any text.
    match text.and_then(|text| RawValue::from_string(format!("\"{text}\"")).ok()) {
        Some(verbatim) => verbatim.serialize(serializer),
        None => field.serialize(serializer),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use crate::ExecInput;

    #[test]
    fn input_survives_json_and_other_text_stays_one_string() {
        let bytes = Vec::from_iter((0..=255).cycle().take(1_000));
        let other = ExecInput {
            base64: Some("\",\"end\":true,\"base64\":\"\n".to_owned()),
            ..ExecInput::default()
        };
        for (input, expected) in [(ExecInput::new(&bytes), Some(bytes)), (other, None)] {
            let json = serde_json::to_string(&input).unwrap();
            let read: ExecInput = serde_json::from_str(&json).unwrap();
            assert_eq!(read, input);
            assert_eq!(read.bytes(), expected);
        }
    }
}
