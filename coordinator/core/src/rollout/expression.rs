//! Compiles and evaluates the CEL of a health check, within limits on memory and time.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, MapExpr, SelectExpr, StructExpr, operators};
use cel::{Context, Env, ExecutionError, IdedExpr, Program, ResolveResult, RuntimeOptions};
use liftlock_proto::v1::ObjectQuery;
use serde_json::Value;

/// The most bytes in an expression.
const LONGEST: usize = 1000;

/// The most rounds that the loops of an expression may run for one object.
const MOST_ROUNDS: u64 = 1000;

/// The library recurses once for each operator. This stack holds the longest expression.
const STACK_BYTES: usize = 128 << 20;

static CEL: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    env.set_options(RuntimeOptions::default().with_max_iterations(MOST_ROUNDS));
    Arc::new(env)
});

/// Compiles `expr` for `work`, or fails with the reason why it is invalid. Both run on a stack of
/// their own, so that no expression can overflow that of the coordinator.
pub(super) fn with_program(
    expr: &str,
    work: impl FnOnce(&Program) -> Result<(), String> + Send,
) -> Result<(), String> {
    let run = || work(&compile(expr).map_err(|why| format!("`expr` {why}"))?);
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, run);
        thread.ok().and_then(|thread| thread.join().ok()).ok_or("`expr` cannot be evaluated")?
    })
}

/// The value of the expression for one object.
pub(super) fn evaluate(program: &Program, object: &Value) -> ResolveResult {
    let mut variables = Context::with_env(Arc::clone(&CEL));
    variables.add_variable_from_value("status", object.get("status").map(as_cel));
    variables.add_variable_from_value("object", as_cel(object));
    program.execute(&variables)
}

fn compile(expr: &str) -> Result<Program, String> {
    if expr.trim().is_empty() {
        return Err("is empty".to_owned());
    }
    if expr.len() > LONGEST {
        return Err(format!("has {} bytes, but may have {LONGEST}", expr.len()));
    }
    if expr.contains(|letter: char| letter.is_control() && !letter.is_ascii_whitespace()) {
        return Err("contains a control character".to_owned());
    }
    // Each `map` can multiply the size of a value.
    if expr.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| *word == "map").count() > 1 {
        return Err("may use `map` only once".to_owned());
    }
    let program = CEL.compile(expr).map_err(|failed| match failed.errors.first() {
        Some(error) if !error.msg.contains("Recursion limit") => {
            format!("is not valid CEL. Cause: {} (column {})", error.msg, error.pos.1)
        }
        _ => "is nested too deeply".to_owned(),
    })?;
    inspect(program.expression(), &["object", "status"])?;
    Ok(program)
}

/// Finds the mistakes that would otherwise show only during the rollout.
fn inspect(node: &IdedExpr, variables: &[&str]) -> Result<(), String> {
    let parts: Vec<&IdedExpr> = match &node.expr {
        Expr::Ident(name) if !variables.contains(&name.as_str()) && is_undeclared(node) => {
            return Err(format!("uses the unknown variable `{name}`. Hint: Start at `object` or `status`"));
        }
        Expr::Call(call) if is_unknown(call) => {
            return Err(format!("uses the unknown function `{}`", call.func_name));
        }
        Expr::Select(select) if is_hidden(select) => {
            return Err(format!("uses the field `{}`, which health checks do not see", select.field));
        }
        // Nested loops like `[x + x].all(x, …)` would double a value at each level, and the library
        // has no limit on memory.
        Expr::Comprehension(each) if is_computed(&each.iter_range) => {
            return Err("may loop only over fields, constants and the results of other loops".to_owned());
        }
        Expr::Comprehension(each) => {
            let own = [Some(&each.iter_var), each.iter_var2.as_ref(), Some(&each.accu_var)];
            let inner: Vec<&str> =
                own.into_iter().flatten().map(String::as_str).chain(variables.iter().copied()).collect();
            inspect(&each.loop_step, &inner)?;
            inspect(&each.result, &inner)?;
            vec![&each.iter_range, &each.accu_init]
        }
        Expr::Call(call) => call.target.as_deref().into_iter().chain(&call.args).collect(),
        Expr::List(list) => list.elements.iter().collect(),
        Expr::Select(select) => vec![&select.operand],
        Expr::Map(MapExpr { entries }) | Expr::Struct(StructExpr { entries, .. }) => entries
            .iter()
            .flat_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
                EntryExpr::StructField(field) => vec![&field.value],
            })
            .collect(),
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => Vec::new(),
    };
    parts.into_iter().try_for_each(|part| inspect(part, variables))
}

fn is_undeclared(node: &IdedExpr) -> bool {
    matches!(Context::with_env(Arc::clone(&CEL)).resolve(node), Err(ExecutionError::UndeclaredReference(_)))
}

/// Asks the library, by calling the function with nulls. The names of operators start with a sign.
fn is_unknown(call: &CallExpr) -> bool {
    let null = IdedExpr { id: 0, expr: Expr::Literal(LiteralValue::Null) };
    let target = call.target.as_ref().map(|_| Box::new(null.clone()));
    let probe = CallExpr { func_name: call.func_name.clone(), target, args: vec![null; call.args.len()] };
    call.func_name.starts_with(char::is_alphabetic)
        && is_undeclared(&IdedExpr { id: 0, expr: Expr::Call(probe) })
}

fn is_hidden(SelectExpr { operand, field, .. }: &SelectExpr) -> bool {
    let is_object = |node: &IdedExpr| matches!(&node.expr, Expr::Ident(name) if name == "object");
    match &operand.expr {
        Expr::Select(outer) if is_object(&outer.operand) && outer.field == "metadata" => {
            !ObjectQuery::METADATA.contains(&field.as_str())
        }
        _ => is_object(operand) && !["metadata", "spec", "status"].contains(&field.as_str()),
    }
}

fn is_computed(node: &IdedExpr) -> bool {
    match &node.expr {
        Expr::Ident(_) | Expr::Comprehension(_) => false,
        Expr::Select(select) => is_computed(&select.operand),
        Expr::Call(call) if call.func_name == operators::INDEX => call.args.first().is_none_or(is_computed),
        Expr::List(list) => list.elements.iter().any(|item| !matches!(item.expr, Expr::Literal(_))),
        _ => true,
    }
}

/// Whole numbers become signed, as in Kubernetes. CEL cannot add a signed to an unsigned number.
fn as_cel(value: &Value) -> cel::Value {
    match value {
        Value::Null => cel::Value::Null,
        Value::Bool(truth) => (*truth).into(),
        Value::Number(number) => number.as_i64().map_or_else(|| number.as_f64().into(), Into::into),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => items.iter().map(as_cel).collect::<Vec<_>>().into(),
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| (name.clone(), as_cel(value))).collect::<HashMap<_, _>>().into()
        }
    }
}
