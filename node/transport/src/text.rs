//! Small text files, such as keys and passwords, as editors and shells save them.

use std::io;
use std::path::Path;

/// Reads a file in UTF-8 or UTF-16, without its byte-order mark and one line end at its end.
///
/// # Errors
///
/// If it cannot be read, or has another encoding. The error quotes nothing of it.
pub fn read_secret(path: &Path) -> io::Result<String> {
    let text = String::from_utf8(as_utf8(&std::fs::read(path)?)).map_err(|_| {
        io::Error::new(io::ErrorKind::InvalidData, "it is not text in UTF-8 or UTF-16")
    })?;
    let line = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n'));
    Ok(line.unwrap_or(&text).to_owned())
}

/// Decodes what begins with a byte-order mark, and leaves everything else as it is.
pub(crate) fn as_utf8(content: &[u8]) -> Vec<u8> {
    let wide = |pairs: &[u8], join: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = pairs.chunks_exact(2).map(|pair| join([pair[0], pair[1]])).collect();
        String::from_utf16_lossy(&units).into_bytes()
    };
    match content {
        [0xEF, 0xBB, 0xBF, rest @ ..] => rest.to_vec(),
        [0xFF, 0xFE, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => wide(rest, u16::from_be_bytes),
        _ => content.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_the_same_however_it_was_saved() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |content: &[u8]| {
            std::fs::write(&file, content).unwrap();
            read_secret(file.path())
        };
        let wide: Vec<u8> = "\u{feff} pä \r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let narrow = [" pä ", " pä \n", " pä \r\n", "\u{feff} pä \r\n"].map(str::as_bytes);
        for content in narrow.into_iter().chain([&wide[..]]) {
            assert_eq!(read(content).unwrap(), " pä ");
        }
        assert!(read(b"p\xE4").unwrap_err().to_string().contains("UTF-8"));
    }
}
