//! Walks the syntax tree of a file, tracks which items are test code, and applies the rules to what it finds.

use proc_macro2::{Span, TokenStream, TokenTree};
use syn::spanned::Spanned as _;
use syn::visit::Visit;

use super::Source;
use super::places::UNSAFE;

impl<'ast> Visit<'ast> for Source {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.in_item(&item.attrs, |source| {
            source.visit_use_tree(&item.tree, &mut Vec::new());
        });
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<String> = path
            .segments
            .iter()
            .map(|segment| segment.ident.to_string())
            .collect();
        self.check_path(&segments, path.span());
        syn::visit::visit_path(self, path);
    }

    fn visit_lit_str(&mut self, text: &'ast syn::LitStr) {
        self.check_portability(TokenTree::from(text.token()).into());
    }

    fn visit_meta_list(&mut self, list: &'ast syn::MetaList) {
        self.check_family(&list.path, &list.tokens);
        self.check_portability(list.tokens.clone());
        syn::visit::visit_meta_list(self, list);
    }

    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        self.check_family(&item.path, &item.tokens);
        self.check_portability(item.tokens.clone());
        self.visit_tokens(item.tokens.clone());
        syn::visit::visit_macro(self, item);
    }

    fn visit_attribute(&mut self, attribute: &'ast syn::Attribute) {
        if attribute.path().is_ident("ignore") && !gives_reason(attribute) {
            let what = "an ignored test gives its reason: \"needs …\" or \"slow: …\"";
            self.violation(attribute.span(), what);
        }
        if !UNSAFE.contains(&self.path.as_str())
            && let syn::Meta::List(list) = &attribute.meta
            && list.tokens.to_string().contains("unsafe_code")
        {
            let what = format!("`unsafe` code is allowed only in {}", UNSAFE.join(", "));
            self.violation(attribute.span(), &what);
        }
        syn::visit::visit_attribute(self, attribute);
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        if self.hot && call.method == "lock" {
            self.violation(call.method.span(), "a lock in a file marked as hot path");
        }
        syn::visit::visit_expr_method_call(self, call);
    }

    fn visit_pat_struct(&mut self, pattern: &'ast syn::PatStruct) {
        if pattern.rest.is_some() {
            self.check_all_fields(&pattern.path);
        }
        syn::visit::visit_pat_struct(self, pattern);
    }

    fn visit_expr_struct(&mut self, literal: &'ast syn::ExprStruct) {
        if literal.rest.is_some() {
            self.check_all_fields(&literal.path);
        }
        syn::visit::visit_expr_struct(self, literal);
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        self.in_item(&item.attrs, |source| {
            source.module.push(item.ident.to_string());
            syn::visit::visit_item_mod(source, item);
            source.module.pop();
        });
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        if item.attrs.iter().any(is_test_attribute)
            && let Some(statement) = item.block.stmts.iter().find(|line| returns_if_absent(line))
        {
            let what = "a test must not pass without running: fail, and mark it as ignored";
            self.violation(statement.span(), what);
        }
        self.in_item(&item.attrs, |source| {
            syn::visit::visit_item_fn(source, item);
        });
    }

    fn visit_item_impl(&mut self, item: &'ast syn::ItemImpl) {
        self.in_item(&item.attrs, |source| {
            syn::visit::visit_item_impl(source, item);
        });
    }
}

impl Source {
    fn visit_use_tree(&mut self, tree: &syn::UseTree, prefix: &mut Vec<String>) {
        match tree {
            syn::UseTree::Path(path) => {
                prefix.push(path.ident.to_string());
                self.visit_use_tree(&path.tree, prefix);
                prefix.pop();
            }
            syn::UseTree::Group(group) => {
                for tree in &group.items {
                    self.visit_use_tree(tree, prefix);
                }
            }
            syn::UseTree::Name(name) => self.check_use_path(prefix, name.ident.to_string(), tree),
            syn::UseTree::Rename(name) => self.check_use_path(prefix, name.ident.to_string(), tree),
            syn::UseTree::Glob(_) => self.check_use_path(prefix, "*".to_owned(), tree),
        }
    }

    fn check_use_path(&mut self, prefix: &[String], last: String, tree: &syn::UseTree) {
        let mut segments = prefix.to_vec();
        segments.push(last);
        self.check_path(&segments, tree.span());
    }

    /// Checks the paths in the tokens of a macro call.
    fn visit_tokens(&mut self, tokens: TokenStream) {
        let mut path: Vec<String> = Vec::new();
        let mut start = Span::call_site();
        let mut colons = 0;
        let ended = |source: &mut Self, path: &mut Vec<String>, span| {
            if path.len() > 1 {
                source.check_path(path, span);
            }
            path.clear();
        };

        for token in tokens {
            match token {
                TokenTree::Ident(ident) => {
                    if colons != 2 {
                        ended(self, &mut path, start);
                        start = ident.span();
                    }
                    path.push(ident.to_string());
                    colons = 0;
                }
                TokenTree::Punct(punct) if punct.as_char() == ':' => colons += 1,
                TokenTree::Group(group) => {
                    ended(self, &mut path, start);
                    colons = 0;
                    self.visit_tokens(group.stream());
                }
                _ => {
                    ended(self, &mut path, start);
                    colons = 0;
                }
            }
        }
        ended(self, &mut path, start);
    }

    fn in_item(&mut self, attributes: &[syn::Attribute], visit: impl FnOnce(&mut Self)) {
        let test = attributes.iter().any(is_test_attribute);
        self.test_depth += usize::from(test);
        visit(self);
        self.test_depth -= usize::from(test);
    }
}

fn is_test_attribute(attribute: &syn::Attribute) -> bool {
    let last = attribute
        .path()
        .segments
        .last()
        .map(|segment| segment.ident.to_string());
    match last.as_deref() {
        Some("test") => true,
        Some("cfg") => {
            let syn::Meta::List(list) = &attribute.meta else {
                return false;
            };
            let condition = list.tokens.to_string();
            condition == "test" || condition.starts_with("all (test")
        }
        _ => false,
    }
}

/// Returns whether the value of `attribute` is a text that begins with "needs" or "slow:".
fn gives_reason(attribute: &syn::Attribute) -> bool {
    let value = attribute.meta.require_name_value().map(|meta| &meta.value);
    matches!(value, Ok(syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. })) if ["needs ", "slow: "].iter().any(|start| text.value().starts_with(start)))
}

/// Returns whether `statement` is `let … else { …; return }`, with which a test would pass without running.
fn returns_if_absent(statement: &syn::Stmt) -> bool {
    let syn::Stmt::Local(local) = statement else {
        return false;
    };
    let otherwise = local.init.as_ref().and_then(|init| init.diverge.as_ref());
    let Some(syn::Expr::Block(otherwise)) = otherwise.map(|(_, block)| &**block) else {
        return false;
    };
    let last = otherwise.block.stmts.last();
    matches!(last, Some(syn::Stmt::Expr(syn::Expr::Return(_), _)))
}
