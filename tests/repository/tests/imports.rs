//! Checks that there are no circular imports between folders. Without such cycles, you can
//! understand the code in a folder without reading the code that depends on it. Files in the same
//! folder may import each other.

#![expect(clippy::disallowed_methods, reason = "tests use files directly")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::slice::from_ref;

use anyhow::{Context, Result};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_repository::{crates, top};
use syn::visit::{self, Visit};
use syn::{Attribute, Ident, Item, ItemMod, ItemUse, UseTree};

/// Maps each module to the sibling modules that it imports. For each import, the map stores a text
/// such as "a uses b in a/x.rs". Modules are written as paths, such as `host/real`.
type Imports = BTreeMap<Utf8PathBuf, BTreeMap<Utf8PathBuf, String>>;

/// The modules that a source file declares, and the paths that it uses. Test code and the arguments
/// of macros are ignored.
#[derive(Default)]
struct Code {
    /// The module that is being read.
    module: Utf8PathBuf,
    /// The declared submodules that have files of their own.
    declared: Vec<Utf8PathBuf>,
    /// The Rust paths that the code refers to. Each starts at the crate root and is written with
    /// slashes, such as `host/real/files/found`.
    used: BTreeSet<Utf8PathBuf>,
}

impl Code {
    /// Records every path that `tree` imports. `tree` is a whole `use` declaration or a part of
    /// one. `start` is the path prefix of `tree`.
    fn import(&mut self, start: Utf8PathBuf, tree: &UseTree) {
        let path = match tree {
            UseTree::Path(path) => return self.import(follow(start, &path.ident), &path.tree),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.import(start.clone(), tree));
            }
            UseTree::Name(name) => follow(start, &name.ident),
            UseTree::Rename(name) => follow(start, &name.ident),
            UseTree::Glob(_) => start,
        };
        self.used.insert(path);
    }
}

impl<'ast> Visit<'ast> for Code {
    fn visit_item(&mut self, item: &'ast Item) {
        let attributes: &[Attribute] = match item {
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        if !attributes.iter().any(is_for_tests) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_mod(&mut self, item: &'ast ItemMod) {
        self.module.push(item.ident.to_string());
        if item.content.is_none() {
            self.declared.push(self.module.clone());
        }
        visit::visit_item_mod(self, item);
        self.module.pop();
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        self.import(self.module.clone(), &item.tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names = path.segments.iter().map(|segment| &segment.ident);
        self.used.insert(names.fold(self.module.clone(), follow));
        visit::visit_path(self, path);
    }
}

/// Whether this is `#[cfg(test)]`.
fn is_for_tests(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg") && attribute.parse_args::<Ident>().is_ok_and(|when| when == "test")
}

/// Appends `name` to the module path `path`. The names `crate`, `self` and `super` are resolved as
/// in Rust.
fn follow(path: Utf8PathBuf, name: &Ident) -> Utf8PathBuf {
    match name.to_string().as_str() {
        "crate" => Utf8PathBuf::new(),
        "self" => path,
        "super" => path.parent().map_or_default(Utf8Path::to_path_buf),
        name => path.join(name),
    }
}

/// Finds where the module paths `user` and `target` diverge, and returns the two sibling modules at
/// that level. For `a/x` and `b/y`, these are `a` and `b`. The file `a.rs` counts as part of the
/// folder `a`. Returns `None` if one module contains the other.
fn neighbours<'a>(user: &'a Utf8Path, target: &'a Utf8Path) -> Option<(&'a Utf8Path, &'a Utf8Path)> {
    let folder = user.ancestors().find(|folder| target.starts_with(folder))?;
    let inside = |path: &'a Utf8Path| path.ancestors().find(|part| part.parent() == Some(folder));
    Some((inside(user)?, inside(target)?))
}

/// Reads the imports of all files of a crate.
fn imports(source: &Utf8Path) -> Result<Imports> {
    let mut imports = Imports::new();
    let mut unread = vec![(Utf8PathBuf::new(), Utf8PathBuf::from("lib.rs"))];
    while let Some((module, file)) = unread.pop() {
        let text = fs::read_to_string(source.join(&file)).with_context(|| format!("cannot read {file}"))?;
        let parsed = syn::parse_file(&text).with_context(|| format!("cannot parse {file}"))?;
        let mut code = Code { module: module.clone(), ..Code::default() };
        code.visit_file(&parsed);
        for (user, used) in code.used.iter().filter_map(|used| neighbours(&module, used)) {
            let of_user = imports.entry(user.to_owned()).or_default();
            of_user.entry(used.to_owned()).or_insert_with(|| format!("{user} uses {used} in {file}"));
        }
        for module in code.declared {
            let beside = Utf8PathBuf::from(format!("{module}.rs"));
            let file = if source.join(&beside).exists() { beside } else { module.join("mod.rs") };
            unread.push((module, file));
        }
    }
    Ok(imports)
}

/// The shortest import cycle that includes `module`.
fn circle_through(module: &Utf8Path, imports: &Imports) -> Option<Vec<String>> {
    let mut ways = VecDeque::from([(module, Vec::new())]);
    let mut reached = BTreeSet::new();
    while let Some((end, way)) = ways.pop_front() {
        for (next, import) in imports.get(end).into_iter().flatten() {
            let way = [way.as_slice(), from_ref(import)].concat();
            if next == module {
                return Some(way);
            }
            if reached.insert(next) {
                ways.push_back((next.as_path(), way));
            }
        }
    }
    None
}

/// Finds an import cycle that includes at least one module with its own folder of submodules.
/// Returns one line for each import in the cycle, or no lines if there is no such cycle.
fn circle(source: &Utf8Path) -> Result<Vec<String>> {
    let imports = imports(source)?;
    let mut folders = imports.keys().filter(|module| source.join(module).is_dir());
    Ok(folders.find_map(|folder| circle_through(folder, &imports)).unwrap_or_default())
}

#[test]
fn no_folder_is_part_of_an_import_cycle() {
    for package in crates().unwrap() {
        let circle = circle(&top().join(&package).join("src")).unwrap().join("\n");
        assert!(circle.is_empty(), "a circle of imports in {package}/src contains a folder:\n{circle}");
    }
}

/// Finds circular imports in a crate that consists of `files`. The result is empty if there are
/// none.
fn circle_of(files: &[(&str, &str)]) -> Result<Vec<String>> {
    let folder = tempfile::tempdir()?;
    let source = Utf8Path::from_path(folder.path()).context("the temporary folder's name is not UTF-8")?;
    for (name, text) in files {
        let file = source.join(name);
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(file, text)?;
    }
    circle(source)
}

#[test]
fn import_cycle_between_two_folders_is_detected() {
    let found = circle_of(&[
        ("lib.rs", "mod a; mod b;"),
        ("a/mod.rs", "mod x;"),
        ("a/x.rs", "use crate::{b::{self, Y}, c};"),
        ("b/mod.rs", "mod y;"),
        ("b/y.rs", "struct Y(Vec<super::super::a::X>);"),
    ]);
    assert_eq!(found.unwrap(), ["a uses b in a/x.rs", "b uses a in b/y.rs"]);
}

#[test]
fn circular_imports_between_files_of_one_folder_are_allowed() {
    let found = circle_of(&[
        ("lib.rs", "mod a;"),
        ("a/mod.rs", "mod x; mod y;"),
        ("a/x.rs", "use super::y::Y;"),
        ("a/y.rs", "use super::x::X;"),
    ]);
    assert_eq!(found.unwrap(), [""; 0]);
}

#[test]
fn source_file_and_folder_with_the_same_name_count_as_one_module() {
    let folder = [
        ("lib.rs", "mod a; mod b;"),
        ("a.rs", "mod x; fn f() { crate::b::f(x::X) }"),
        ("a/x.rs", "use super::f;"),
    ];
    let found = |b: &str| circle_of(&[folder.as_slice(), &[("b.rs", b)]].concat()).unwrap();
    assert_eq!(found("use std::fmt;"), [""; 0]);
    assert_eq!(found("use crate::a::x::X;"), ["a uses b in a.rs", "b uses a in b.rs"]);
}

#[test]
fn imports_in_test_modules_are_ignored() {
    let found = circle_of(&[
        ("lib.rs", "mod a; mod b;"),
        ("a/mod.rs", "mod x; #[cfg(test)] mod tests;"),
        ("a/x.rs", "#[cfg(test)] mod tests { use crate::b; }"),
        ("a/tests.rs", "use crate::b;"),
        ("b.rs", "use crate::a;"),
    ]);
    assert_eq!(found.unwrap(), [""; 0]);
}
