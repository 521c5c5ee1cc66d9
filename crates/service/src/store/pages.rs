//! Pages of keys in either direction, and the queries that continue after a page. `elements.rs` has the pages
//! within one key.

use super::{
    ElementPage, Item, KeyRow, PartPage, Store, StoreAnswer, StoreQuery, deletions::end_of_prefix,
    requests::entry_bytes,
};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, ops::Bound};

/// The target size of a page, in bytes. The entry that reaches it is the last one, so that the page fits into
/// an answer.
pub const PAGE_BYTES: usize = 32 << 10;

/// Selects keys in their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Page {
    /// Selects only the keys with this prefix.
    pub prefix: String,
    /// The page starts after this key. Pass the last key of the previous page, or `None` at first.
    pub after: Option<String>,
    /// The maximum number of keys. A page also ends once its size reaches [`PAGE_BYTES`].
    pub limit: Option<u32>,
}

/// The order in which pages have their keys or elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending, from the beginning.
    Forward,
    /// Descending, from the end.
    Backward,
}

/// A query that can read in either [`Direction`]. Each is like the [`StoreQuery`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PagedQuery {
    /// The keys of a page.
    Keys(Page),
    /// The keys of a page, with their values.
    Entries(Page),
    /// The keys of a page, with their values, versions and times to live.
    Scan(Page),
    /// A page of the set, map or list of one key.
    Elements(ElementPage),
}

/// A borrowed [`StoreQuery`], in which a page has one form for both directions. The encoding, which cannot
/// change, has two.
#[derive(Clone, Copy)]
pub(super) enum QueryView<'a> {
    Get(&'a String),
    Lookup(&'a String),
    Read(&'a [String]),
    Page(PageContent, &'a Page, Direction),
    Changes(&'a String),
    Parts(&'a PartPage),
    Elements(&'a ElementPage, Direction),
    Element { key: &'a String, name: &'a String },
    Length(&'a String),
}

/// What a page has for each of its keys.
#[derive(Clone, Copy)]
pub(super) enum PageContent {
    Keys,
    Entries,
    Items,
}

impl PagedQuery {
    /// Returns the query that reads this page in a direction.
    pub fn going(self, direction: Direction) -> StoreQuery {
        match (self, direction) {
            (query, Direction::Backward) => StoreQuery::Backward(query),
            (Self::Keys(page), Direction::Forward) => StoreQuery::Keys(page),
            (Self::Entries(page), Direction::Forward) => StoreQuery::Entries(page),
            (Self::Scan(page), Direction::Forward) => StoreQuery::Scan(page),
            (Self::Elements(page), Direction::Forward) => StoreQuery::Elements(page),
        }
    }

    fn page_mut(&mut self) -> Option<&mut Page> {
        match self {
            Self::Keys(page) | Self::Entries(page) | Self::Scan(page) => Some(page),
            Self::Elements(_) => None,
        }
    }
}

impl StoreQuery {
    /// Returns the page of keys or elements that this query reads, if any, and its direction.
    pub fn to_paged(&self) -> Option<(PagedQuery, Direction)> {
        let query = match self {
            Self::Backward(query) => return Some((query.clone(), Direction::Backward)),
            Self::Keys(page) => PagedQuery::Keys(page.clone()),
            Self::Entries(page) => PagedQuery::Entries(page.clone()),
            Self::Scan(page) => PagedQuery::Scan(page.clone()),
            Self::Elements(page) => PagedQuery::Elements(page.clone()),
            Self::Changes(prefix) => {
                PagedQuery::Scan(Page { prefix: prefix.clone(), ..Page::default() })
            }
            Self::Get(_)
            | Self::Lookup(_)
            | Self::Element { .. }
            | Self::Read(_)
            | Self::Length(_)
            | Self::Parts(_) => return None,
        };
        Some((query, Direction::Forward))
    }

    /// Returns the query that continues after `answer`, or `None` if the answer is complete or has reached
    /// the limit of this query.
    pub fn next_page(&self, answer: &StoreAnswer) -> Option<Self> {
        let (count, last, bytes) = match answer {
            StoreAnswer::Value(_)
            | StoreAnswer::Values(_)
            | StoreAnswer::Changes(_)
            | StoreAnswer::Length(_) => {
                return None;
            }
            StoreAnswer::Parts(parts) => {
                let Self::Parts(PartPage { prefix, .. }) = self else { return None };
                return Some(Self::Parts(PartPage {
                    prefix: prefix.clone(),
                    after: Some(parts.next.clone()?),
                }));
            }
            StoreAnswer::Elements(elements) => {
                let (PagedQuery::Elements(page), direction) = self.to_paged()? else { return None };
                return Some(PagedQuery::Elements(page.next(elements)?).going(direction));
            }
            StoreAnswer::Keys(keys) => {
                (keys.len(), keys.last()?, keys.iter().map(String::len).sum::<usize>())
            }
            StoreAnswer::Items(all) => {
                (all.len(), &all.last()?.key, all.iter().map(Item::bytes).sum())
            }
            StoreAnswer::Entries(all) => {
                (all.len(), &all.last()?.0, all.iter().map(entry_bytes).sum())
            }
        };

        let (mut query, direction) = self.to_paged()?;
        let page = query.page_mut()?;
        page.after = Some(last.clone());
        page.limit = page.limit.map(|limit| limit.saturating_sub(count as u32));
        let is_cut_off = bytes >= PAGE_BYTES && page.limit != Some(0);
        is_cut_off.then(|| query.going(direction))
    }

    /// Returns the query to send in place of this one, so that [`StoreQuery::end_page`] can tell whether more
    /// keys follow the limit. It asks for one more key. Returns `None` unless this query is for a page of
    /// keys.
    pub fn with_lookahead(&self) -> Option<Self> {
        let (mut query, direction) = self.to_paged()?;
        let page = query.page_mut()?;
        page.limit = page.limit.map(|limit| limit.saturating_add(1));
        Some(query.going(direction))
    }

    /// Cuts the answer to [`StoreQuery::with_lookahead`] down to the limit of this query. Returns the
    /// [`Page::after`] of the next page, or `None` if no key follows.
    ///
    /// The next page is empty if the very last key has filled this one to [`PAGE_BYTES`].
    pub fn end_page(&self, answer: &mut StoreAnswer) -> Option<String> {
        let limit = self.page().and_then(|page| page.limit).map_or(usize::MAX, |max| max as usize);
        match answer {
            StoreAnswer::Keys(all) if all.len() > limit => {
                all.truncate(limit);
                all.last().cloned()
            }
            StoreAnswer::Entries(all) if all.len() > limit => {
                all.truncate(limit);
                all.last().map(|(key, _)| key.clone())
            }
            StoreAnswer::Items(all) if all.len() > limit => {
                all.truncate(limit);
                all.last().map(|item| item.key.clone())
            }
            _ => self.with_lookahead()?.next_page(answer)?.page()?.after.clone(),
        }
    }

    /// Returns the page of a query for keys, entries or a scan.
    pub(super) fn page(&self) -> Option<&Page> {
        let QueryView::Page(_, page, _) = self.view() else { return None };
        Some(page)
    }

    pub(super) fn view(&self) -> QueryView<'_> {
        use Direction::{Backward, Forward};

        match self {
            Self::Get(key) => QueryView::Get(key),
            Self::Lookup(key) => QueryView::Lookup(key),
            Self::Read(keys) => QueryView::Read(keys),
            Self::Keys(page) => QueryView::Page(PageContent::Keys, page, Forward),
            Self::Entries(page) => QueryView::Page(PageContent::Entries, page, Forward),
            Self::Scan(page) => QueryView::Page(PageContent::Items, page, Forward),
            Self::Elements(page) => QueryView::Elements(page, Forward),
            Self::Backward(query) => match query {
                PagedQuery::Keys(page) => QueryView::Page(PageContent::Keys, page, Backward),
                PagedQuery::Entries(page) => QueryView::Page(PageContent::Entries, page, Backward),
                PagedQuery::Scan(page) => QueryView::Page(PageContent::Items, page, Backward),
                PagedQuery::Elements(page) => QueryView::Elements(page, Backward),
            },
            Self::Changes(prefix) => QueryView::Changes(prefix),
            Self::Parts(page) => QueryView::Parts(page),
            Self::Element { key, name } => QueryView::Element { key, name },
            Self::Length(key) => QueryView::Length(key),
        }
    }
}

impl Store {
    pub(super) fn page_of_keys(
        &self,
        content: PageContent,
        page: &Page,
        direction: Direction,
    ) -> StoreAnswer {
        match content {
            PageContent::Keys => StoreAnswer::Keys(self.keys_in(page, direction)),
            PageContent::Entries => self.entries_in(page, direction),
            PageContent::Items => self.items_in(page, direction),
        }
    }

    pub(super) fn keys_in(&self, page: &Page, direction: Direction) -> Vec<String> {
        // Without tombstones, every stored key is visible, so no value has to be read.
        if self.tombstones.is_empty() {
            let mut keys = self.keys.rows.range_keys(page.keys(direction));
            let keys = std::iter::from_fn(|| direction.next(&mut keys)).map(Cow::into_owned);
            return page.take(keys, String::len);
        }
        page.take(self.rows_in(page, direction).map(|(key, _)| key), String::len)
    }

    fn entries_in(&self, page: &Page, direction: Direction) -> StoreAnswer {
        let entries =
            self.rows_in(page, direction).map(|(key, row)| (key.clone(), self.values(&key, &row)));
        StoreAnswer::Entries(page.take(entries, entry_bytes))
    }

    fn items_in(&self, page: &Page, direction: Direction) -> StoreAnswer {
        let items = self.rows_in(page, direction).map(|(key, row)| self.item(&key, &row));
        StoreAnswer::Items(page.take(items, Item::bytes))
    }

    /// Returns the visible rows from the start of a page to the end of its prefix.
    pub(super) fn rows_in<'a>(
        &'a self,
        page: &Page,
        direction: Direction,
    ) -> impl Iterator<Item = (String, Cow<'a, KeyRow>)> + use<'a> {
        self.visible_rows(page.keys(direction), direction)
    }
}

impl Direction {
    /// Takes the next item from this direction's end.
    pub(super) fn next<T>(self, items: &mut impl DoubleEndedIterator<Item = T>) -> Option<T> {
        match self {
            Self::Forward => items.next(),
            Self::Backward => items.next_back(),
        }
    }
}

impl Page {
    /// Returns the keys from the start of the page to the end of its prefix.
    pub(super) fn keys(&self, direction: Direction) -> (Bound<String>, Bound<String>) {
        let mut start = Bound::Included(self.prefix.clone());
        let mut end = end_of_prefix(&self.prefix);

        // An `after` that the page has not reached yet must not widen it beyond the prefix.
        match (&self.after, direction) {
            (Some(after), Direction::Forward) if *after >= self.prefix => {
                start = Bound::Excluded(after.clone())
            }
            (Some(after), Direction::Backward) if end.as_ref().is_none_or(|end| after < end) => {
                end = Some(after.clone())
            }
            _ => {}
        }
        (start, end.map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Returns the first entries, up to the limit or to the one that fills the page.
    pub(super) fn take<T>(
        &self,
        entries: impl Iterator<Item = T>,
        size: impl Fn(&T) -> usize,
    ) -> Vec<T> {
        let mut bytes = 0;
        let mut page = Vec::new();
        for entry in entries.take(self.limit.map_or(usize::MAX, |limit| limit as usize)) {
            bytes += size(&entry);
            page.push(entry);
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }
}
