//! Names of sessions, keys and values: their numbers inside the checker, and their form in explanations.

use chinwag_render::legible;
use hashbrown::HashMap;
use std::sync::Arc;

/// Numbers for names, in the order in which they first occur.
#[derive(Clone, Debug, Default)]
pub struct Names {
    pub ids: HashMap<Arc<str>, u32>,
    pub texts: Vec<Arc<str>>,
}

impl Names {
    pub fn id(&mut self, text: &str) -> u32 {
        if let Some(id) = self.ids.get(text) {
            return *id;
        }
        let id = self.texts.len() as u32;
        let text = Arc::<str>::from(text);
        self.texts.push(Arc::clone(&text));
        self.ids.insert(text, id);
        id
    }
}

/// A session in a sentence: `ann`, `process 0`, or `session 0` if its name is a number.
pub fn session_name(name: &str) -> String {
    if is_number(name) { format!("session {name}") } else { legible(name) }
}

/// A key in a sentence: `tea`, or `key 3` if its name is a number.
pub fn key_name(name: &str) -> String {
    if is_number(name) { format!("key {name}") } else { value_name(name) }
}

/// A value in a sentence. Quotation marks show where an unusual one begins and ends.
pub fn value_name(name: &str) -> String {
    let is_unusual = |c: char| c.is_whitespace() || "=,:;\"".contains(c);
    let shown = legible(name);
    if name.is_empty() || name.contains(is_unusual) { format!("\"{shown}\"") } else { shown }
}

fn is_number(name: &str) -> bool {
    let digits = name.strip_prefix('-').unwrap_or(name);
    !digits.is_empty() && digits.len() <= 20 && digits.bytes().all(|byte| byte.is_ascii_digit())
}
