//! HTML helpers: the frame of a page, tables and escaping.

use crate::{console::Style, summary::Conclusion};

/// Text as HTML.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// A whole page: the verdict, and then the rest.
pub fn page(title: &str, subtitle: &str, verdict: &Conclusion, body: &str) -> String {
    let title = escape(title);
    let subtitle = escape(subtitle);
    let class = class(verdict.style);
    let words = verdict.paragraphs.iter().map(|words| format!("<p>{}</p>", escape(words)));
    let head = escape(verdict.head);
    let words = words.collect::<String>();
    let style = include_str!("page.css");
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\"/>\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"/>\n\
         <title>{title}</title>\n<style>\n{style}</style>\n</head>\n<body>\n<h1>{title}</h1>\n\
         <p class=\"dim\">{subtitle}</p>\n\
         <section class=\"verdict {class}\"><h2>{head}</h2>{words}</section>\n{body}</body>\n</html>\n"
    )
}

/// A part of a page.
pub fn section(title: &str, words: &str, content: &str) -> String {
    format!("<section><h2>{}</h2>\n<p>{}</p>\n{content}</section>\n", escape(title), escape(words))
}

/// A table; cells are HTML. Columns whose name begins with `#` hold numbers.
pub fn table(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let number = |at: usize| if columns[at].starts_with('#') { " class=\"n\"" } else { "" };
    let names = columns.iter().enumerate();
    let names = names.map(|(at, name)| {
        format!("<th scope=\"col\"{}>{}</th>", number(at), escape(name.trim_start_matches('#')))
    });
    let row = |cells: Vec<String>| {
        let cells = cells.iter().enumerate();
        let cells = cells.map(|(at, cell)| format!("<td{}>{cell}</td>", number(at)));
        format!("<tr>{}</tr>\n", cells.collect::<String>())
    };
    let names = names.collect::<String>();
    let rows = rows.into_iter().map(row).collect::<String>();
    format!(
        "<div class=\"wide\"><table><thead><tr>{names}</tr></thead>\n<tbody>\n{rows}</tbody></table></div>\n"
    )
}

/// Returns text in a colour. The text must also be clear without the colour.
pub fn styled(style: Style, words: &str) -> String {
    format!("<span class=\"{}\">{}</span>", class(style), escape(words))
}

fn class(style: Style) -> &'static str {
    match style {
        Style::Good => "good",
        Style::Bad => "bad",
        Style::Warn => "warn",
        Style::Bold => "bold",
        Style::Dim => "dim",
    }
}
