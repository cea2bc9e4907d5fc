//! Reads hand-written text files: job files, Compose files, manifests and environment files.

use std::io::{Error, Read};
use std::path::Path;

/// Maximum file size in bytes.
const MAX_FILE: u64 = 4 << 20;

/// Reads a text file of at most 4 MiB.
pub fn read(file: &Path) -> std::io::Result<String> {
    crate::checkout::admit(file)?;
    std::fs::File::open(file).and_then(read_from)
}

/// Like [`read`], but from an open reader.
pub fn read_from(input: impl Read) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    let length = input.take(MAX_FILE + 1).read_to_end(&mut bytes)?;
    if u64::try_from(length).unwrap_or(u64::MAX) > MAX_FILE {
        let text = format!("the file is too large (maximum {} MiB)", MAX_FILE >> 20);
        return Err(Error::other(text));
    }
    decode(bytes).ok_or_else(|| Error::other("the file is not valid UTF-8; save it as UTF-8"))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark as Windows editors and shells write it. Strips the mark.
pub fn decode(bytes: Vec<u8>) -> Option<String> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty())
    };
    match bytes[..] {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ if bytes.contains(&0) => None,
        _ => {
            let mut text = String::from_utf8(bytes).ok()?;
            if text.starts_with('\u{feff}') {
                text.remove(0);
            }
            Some(text)
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn utf8_and_utf16_files_are_decoded() {
        let text = "name = \"Bücher 📚\"\r\n";
        let units: Vec<u16> = format!("\u{feff}{text}").encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        let marked = format!("\u{feff}{text}").into_bytes();
        for bytes in [text.as_bytes(), &marked, &little, &big] {
            assert_eq!(read_from(bytes).unwrap(), text);
        }
        assert_eq!(read_from(&b""[..]).unwrap(), "");
        // Latin-1, UTF-16 without a byte order mark, and truncated characters.
        for bytes in [
            &b"B\xfccher"[..],
            &little[2..],
            &little[..3],
            &[0xff, 0xfe, 0, 0xd8],
        ] {
            let error = read_from(bytes).unwrap_err().to_string();
            assert!(error.contains("save it as UTF-8"), "{error}");
        }
        let large = vec![b'x'; usize::try_from(MAX_FILE).unwrap() + 1];
        assert!(
            read_from(&large[..])
                .unwrap_err()
                .to_string()
                .contains("4 MiB")
        );
    }
}
