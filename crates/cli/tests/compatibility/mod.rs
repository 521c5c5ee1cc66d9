//! Tests the promises of docs/reference/compatibility.md against the files that each release has written.
//!
//! `releases/` has one folder for each release. `formats.rs` compares this program's formats with their
//! listings there, and `files.rs` runs the program on the stored data. See
//! docs/contributing.md#changes-to-a-format.

mod files;
mod formats;

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

/// The folders of all releases, the newest first. With `UPDATE_RELEASE=1`, this program first writes that of
/// its own release again.
static RELEASES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/releases");
    let own =
        all.join(concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR")));
    if env::var_os("UPDATE_RELEASE").is_some() {
        let _ = fs::remove_dir_all(&own);
        fs::create_dir_all(&own).unwrap();
        formats::write(&own);
        files::write(&own);
    }
    assert!(own.exists(), "a new release needs its files: UPDATE_RELEASE=1 writes them");

    let mut folders: Vec<_> =
        fs::read_dir(all).unwrap().map(|entry| entry.unwrap().path()).collect();
    folders.sort_by_key(|folder| {
        let name = folder.file_name().unwrap().to_string_lossy();
        name.split('.').map(|number| number.parse::<u32>().unwrap()).collect::<Vec<_>>()
    });
    folders.reverse();
    folders
});
