//! Looking for words in files of any format.

use std::collections::BTreeSet;
use std::io::Read as _;

use memchr::memmem;

use crate::stage::hex;

const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Which of `words` are in `bytes`: as text, in hexadecimal digits, or in a frame of zstd.
pub(crate) fn search<'a>(bytes: &[u8], words: &[&'a str]) -> BTreeSet<&'a str> {
    let has = |word: &&str| {
        [word, &hex(word.as_bytes())[..]]
            .iter()
            .any(|it| memmem::find(bytes, it.as_bytes()).is_some())
    };
    let mut found: BTreeSet<_> = words.iter().copied().filter(has).collect();
    for at in memmem::find_iter(bytes, &ZSTD) {
        let mut unpacked = Vec::new();
        // What comes before an error counts too.
        drop(
            zstd::Decoder::with_buffer(&bytes[at..])
                .unwrap()
                .single_frame()
                .read_to_end(&mut unpacked),
        );
        found.extend(search(&unpacked, words));
    }
    found
}
