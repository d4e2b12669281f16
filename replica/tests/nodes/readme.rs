//! The example of the project's front page is the one that is compiled as the documentation of this crate.

/// The first block of Rust in a page.
fn example(page: &str) -> &str {
    let (_, from) = page.split_once("```rust").expect("it has an example");
    let (_, from) = from.split_once('\n').expect("of some lines");
    from.split_once("```").expect("it ends").0
}

#[test]
fn the_front_page_shows_what_compiles() {
    let (front, own) = (include_str!("../../../README.md"), include_str!("../../README.md"));
    assert_eq!(example(front), example(own));
    assert!(front.lines().count() <= 120);
}
