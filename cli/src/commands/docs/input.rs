//! Opens files as UTF-8 text: decompresses them, and converts UTF-16.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use indicatif::ProgressBar;

use crate::failure::{Failure, Result};

/// Bytes read at a time.
const CHUNK: usize = 256 << 10;
/// How many bytes at the start of a file show its compression and encoding.
const SIGNATURE_BYTES: usize = 4;

/// A file, or standard input.
#[derive(Clone, Debug)]
pub(crate) struct Input {
    path: PathBuf,
}

impl Input {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    /// The file's size on disk; `None` for a pipe.
    pub(super) fn size(&self) -> Option<u64> {
        let file = std::fs::metadata(&self.path).ok().filter(std::fs::Metadata::is_file)?;
        (!self.is_standard()).then_some(file.len())
    }

    /// Whether it can be opened again with the same content.
    pub(super) fn can_be_read_again(&self) -> bool {
        self.size().is_some()
    }

    /// Opens it as text. `bar` counts the bytes read from the file.
    pub(crate) fn open(&self, bar: &ProgressBar) -> Result<Box<dyn BufRead + Send>> {
        let fail = |error| Failure::usage(format!("cannot open {}: {error}", self.path.display()));
        let file: Box<dyn Read + Send> = if self.is_standard() {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(&self.path).map_err(fail)?)
        };
        text(Box::new(bar.wrap_read(file))).map_err(fail)
    }

    fn is_standard(&self) -> bool {
        self.path == Path::new("-")
    }
}

pub(super) type Bytes = Box<dyn Read + Send>;
/// Reads a code unit of UTF-16 in one of the two byte orders.
type ReadUnit = fn([u8; 2]) -> u16;

/// What `file` contains, as UTF-8 text.
pub(super) fn text(file: Bytes) -> io::Result<Box<dyn BufRead + Send>> {
    let text = decompress(file).and_then(to_utf8)?;
    Ok(Box::new(BufReader::with_capacity(CHUNK, text)))
}

/// Decompresses gzip and zstd, refuses other compressed files, and passes on the rest.
fn decompress(mut input: Bytes) -> io::Result<Bytes> {
    let signature = signature(&mut input)?;
    let refuse = |what| Err(io::Error::other(format!("it is {what}; decompress it first")));
    match signature.as_slice() {
        [b'P', b'K', 3, 4] => return refuse("a zip archive"),
        [b'B', b'Z', b'h', _] => return refuse("compressed with bzip2"),
        [0xfd, b'7', b'z', b'X'] => return refuse("compressed with xz"),
        _ => {}
    }
    let is = |known: &[u8]| signature.starts_with(known);
    let (is_gzip, is_zstd) = (is(&[0x1f, 0x8b]), is(&[0x28, 0xb5, 0x2f, 0xfd]));
    let whole = Cursor::new(signature).chain(input);
    Ok(match (is_gzip, is_zstd) {
        (true, _) => Box::new(MultiGzDecoder::new(BufReader::with_capacity(CHUNK, whole))),
        (_, true) => Box::new(zstd::Decoder::new(whole)?),
        _ => Box::new(whole),
    })
}

/// Converts UTF-16 to UTF-8 and drops a byte-order mark; passes on everything else.
fn to_utf8(mut input: Bytes) -> io::Result<Bytes> {
    let signature = signature(&mut input)?;
    let (mark_bytes, read_unit): (usize, Option<ReadUnit>) = match signature.as_slice() {
        [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => {
            return Err(io::Error::other("it is UTF-32 text; save it as UTF-8"));
        }
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        // UTF-16 without a mark: JSON and CSV begin with ASCII characters.
        [1..=255, 0, 1..=255, 0] => (0, Some(u16::from_le_bytes)),
        [0, 1..=255, 0, 1..=255] => (0, Some(u16::from_be_bytes)),
        _ => (0, None),
    };
    let mut signature = Cursor::new(signature);
    signature.set_position(mark_bytes as u64);
    let rest = signature.chain(input);
    Ok(match read_unit {
        None => Box::new(rest),
        Some(read_unit) => {
            Box::new(Utf16 { input: rest, read_unit, left: Vec::new(), text: Cursor::default() })
        }
    })
}

/// The first [`SIGNATURE_BYTES`], or fewer if the input is shorter.
fn signature(input: &mut Bytes) -> io::Result<Vec<u8>> {
    let mut signature = Vec::new();
    input.take(SIGNATURE_BYTES as u64).read_to_end(&mut signature)?;
    Ok(signature)
}

/// Reads UTF-16 as UTF-8.
struct Utf16<R> {
    input: R,
    read_unit: ReadUnit,
    /// The bytes of an incomplete character at the end of the last chunk.
    left: Vec<u8>,
    text: Cursor<Vec<u8>>,
}

impl<R: Read> Utf16<R> {
    fn read_chunk(&mut self) -> io::Result<()> {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidData, "it begins as UTF-16 but is not valid");
        let mut bytes = std::mem::take(&mut self.left);
        let read = self.input.by_ref().take(CHUNK as u64).read_to_end(&mut bytes)?;
        let mut units: Vec<_> =
            bytes.chunks_exact(2).map(|it| (self.read_unit)([it[0], it[1]])).collect();
        // The first half of a surrogate pair waits for the second.
        if read > 0 && units.last().is_some_and(|last| (0xd800..0xdc00).contains(last)) {
            units.pop();
        }
        self.left = bytes.split_off(units.len() * 2);
        if read == 0 && !self.left.is_empty() {
            return Err(invalid());
        }
        let text: std::result::Result<String, _> = char::decode_utf16(units).collect();
        self.text = Cursor::new(text.map_err(|_| invalid())?.into_bytes());
        Ok(())
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.text.read(out)?;
            if read > 0 || out.is_empty() {
                return Ok(read);
            }
            self.read_chunk()?;
            if self.text.get_ref().is_empty() && self.left.is_empty() {
                return Ok(0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const TEXT: &str = "{\"id\":\"a1\",\"name\":\"Zoë 張偉 🗝\"}\n";

    fn read(bytes: Vec<u8>) -> io::Result<String> {
        // One byte at a time, so that compressed and encoded data is cut anywhere.
        struct Slow(Cursor<Vec<u8>>);
        impl Read for Slow {
            fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
                let end = out.len().min(1);
                self.0.read(&mut out[..end])
            }
        }
        let mut text = String::new();
        to_utf8(decompress(Box::new(Slow(Cursor::new(bytes))))?)?.read_to_string(&mut text)?;
        Ok(text)
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_is_read_from_all_supported_encodings_and_compressions() {
        let mark = format!("\u{feff}{TEXT}");
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(mark.as_bytes()).unwrap();
        let gzip = gzip.finish().unwrap();
        let zstd = zstd::encode_all(mark.as_bytes(), 1).unwrap();
        for (form, bytes, times) in [
            ("UTF-8", TEXT.as_bytes().to_vec(), 1),
            ("UTF-8 with a mark", mark.as_bytes().to_vec(), 1),
            ("UTF-16, little-endian", utf16(&mark, u16::to_le_bytes), 1),
            ("UTF-16, big-endian", utf16(&mark, u16::to_be_bytes), 1),
            ("UTF-16 without a mark", utf16(TEXT, u16::to_le_bytes), 1),
            ("gzip", gzip, 1),
            ("zstd", zstd, 1),
            ("two files in one gzip", [gz(TEXT), gz(TEXT)].concat(), 2),
            ("UTF-16 of many chunks", utf16(&TEXT.repeat(20_000), u16::to_le_bytes), 20_000),
        ] {
            assert!(read(bytes).unwrap() == TEXT.repeat(times), "{form}");
        }
        assert_eq!(read(Vec::new()).unwrap(), "");
    }

    fn gz(text: &str) -> Vec<u8> {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(text.as_bytes()).unwrap();
        gzip.finish().unwrap()
    }

    #[test]
    fn unsupported_files_are_refused_by_name() {
        let mut half = utf16("\u{feff}ab", u16::to_le_bytes);
        half.pop();
        for (bytes, words) in [
            (b"PK\x03\x04..".to_vec(), "a zip archive"),
            (b"BZh91AY".to_vec(), "bzip2"),
            (b"\xff\xfe\0\0a\0\0\0".to_vec(), "UTF-32"),
            (half, "begins as UTF-16"),
        ] {
            let error = read(bytes).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
