//! Checks that the book and the code list the same properties.

use chinwag_model_catalogue::properties;
use std::{fs, path::Path};

#[test]
fn every_property_has_a_heading_in_the_book() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/properties.md");
    let page = fs::read_to_string(path).expect("docs/reference/properties.md can be read");
    let headings: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("### ")).collect();

    let mut listed = headings.clone();
    let mut checked: Vec<_> = properties::invariants().map(|property| property.name).collect();
    listed.sort_unstable();
    checked.sort_unstable();

    assert_eq!(listed, checked);
}

#[test]
fn statements_name_existing_properties() {
    let page = fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/learn/textbook-to-code.md"),
    )
    .unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| S"));
    let names: Vec<_> = rows.flat_map(|row| row.split('*').skip(1).step_by(2)).collect();
    assert!(names.len() > 30, "only {} names were found", names.len());

    let unknown = names.into_iter().filter(|name| properties::index_of(name).is_none());
    assert_eq!(unknown.collect::<Vec<_>>(), [""; 0]);
}
