//! Reads a list in pages, because the whole list of a large cluster does not fit into the agent's
//! memory.

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::access::{Access, Refusal, unreadable};
use super::objects::{List, ListMeta};

/// The number of objects in a page.
pub(super) const PAGE: u32 = 250;
/// The number of pods in a page. Pods are the largest objects that the agent lists.
pub(super) const PAGE_OF_PODS: u32 = 100;
/// The number of objects in a page, if one of the first is probably enough.
pub(super) const PAGE_OF_A_SEARCH: u32 = 25;

/// After this many objects, pages grow. etcd counts all remaining keys for each page, so small
/// pages make a long list slow.
const LONG_LIST: usize = 1000;
/// A page that is smaller than this, in bytes, doubles.
const SMALL_PAGE: usize = 2 << 20;

/// Lists the API objects at `path`, and calls the closure `object` for each of them. `page` is the
/// number of objects in the first page.
pub(super) async fn each<T: DeserializeOwned>(
    access: &Access,
    path: &str,
    page: u32,
    mut object: impl FnMut(T),
) -> Result<(), Refusal> {
    each_while(access, path, page, |one| {
        object(one);
        true
    })
    .await
}

/// Like [`each`], but stops as soon as `wants_more` returns false.
pub(super) async fn each_while<T: DeserializeOwned>(
    access: &Access,
    path: &str,
    page: u32,
    mut wants_more: impl FnMut(T) -> bool,
) -> Result<(), Refusal> {
    each_json(access, path, page, |json, _| Ok(wants_more(parse(json)?))).await.map(drop)
}

/// Like [`each_while`], but passes each object's JSON, and how many objects the list has at least.
/// Returns the list's resource version.
pub(super) async fn each_json(
    access: &Access,
    path: &str,
    mut page: u32,
    mut wants_more: impl FnMut(&str, usize) -> Result<bool, Refusal>,
) -> Result<String, Refusal> {
    let (mut token, mut read) = (String::new(), 0);
    loop {
        let text = access.text(&query(path, &format!("limit={page}&continue={token}"))?).await?;
        // Parse the objects one at a time. Parsing a whole page at once would need more memory, and
        // the agent's process would keep that memory permanently.
        let list: List<&RawValue> = parse(&text)?;
        let ListMeta { resource_version, next, remaining_item_count } = list.metadata;
        read += list.items.len();
        for item in list.items {
            if !wants_more(item.get(), read.saturating_add(remaining_item_count))? {
                return Ok(resource_version);
            }
        }
        if next.is_empty() {
            return Ok(resource_version);
        }
        if read >= LONG_LIST && text.len() < SMALL_PAGE {
            page = page.saturating_mul(2);
        }
        token = next;
    }
}

/// A request for `path` with further parameters.
pub(super) fn query(path: &str, parameters: &str) -> Result<http::Request<Vec<u8>>, Refusal> {
    let and = if path.contains('?') { '&' } else { '?' };
    super::get(&format!("{path}{and}{parameters}")).map_err(|error| Refusal::Other(error.to_string()))
}

pub(super) fn parse<'a, T: serde::Deserialize<'a>>(json: &'a str) -> Result<T, Refusal> {
    serde_json::from_str(json).map_err(|error| unreadable(&error))
}
