//! The page on which a person confirms an act that destroys something or widens access.

use super::context::{View, document_field, own_path};
use super::door::code;
use crate::operations::{DOCUMENT, Operation};
use crate::page::{Block, Cell, Field, Form, Language};

/// The id of an operation and its Vietnamese summary on each line.
const SUMMARIES: &str = include_str!("../../templates/confirmations.vi.txt");

fn vietnamese(id: &str) -> Option<&'static str> {
    SUMMARIES.lines().find_map(|line| line.strip_prefix(id)?.strip_prefix(' '))
}

/// Asks for the name of what an operation destroys, and for a one-time code. A document can still be corrected.
pub fn page(view: &View, operation: &Operation, target: Option<&str>) -> (String, Vec<Block>) {
    let given = view.given.iter().filter(|(name, _)| !["confirm", "code", DOCUMENT].contains(&name.as_str()));
    let given: Vec<(&str, &str)> = given.map(|(name, value)| (&**name, &**value)).collect();
    let title = view.t("Confirm", "Xác nhận");
    let label = view.t(
        "One-time code, unless you gave one in the last 5 minutes",
        "Mã dùng một lần, nếu lần nhập trước đã quá 5 phút",
    );
    let name = target.map(|target| Field::required("confirm", format!("{} {target}", view.t("Type", "Hãy gõ"))));
    let document = view.given.get(DOCUMENT).map(|text| document_field(view, text));
    let code = Field { is_required: false, label: label.into(), ..code(view) };
    let fields = [document, name, Some(code)].into_iter().flatten().collect();
    // The typed name may be that of the bucket or the account, so the person must see what else the act is about.
    let named = given.iter().filter(|(name, value)| *name != "back" && !value.is_empty() && Some(*value) != target);
    let about = named.map(|(name, value)| Cell::Code(format!("{name}: {value}")));
    let effect = match vietnamese(operation.id).filter(|_| view.language == Language::Vietnamese) {
        Some(text) => Cell::Text(text.into()),
        None => Cell::English(operation.summary.into()),
    };
    let summary = Block::Line(std::iter::once(effect).chain(about).collect());
    let form = Form { fields, ..Form::of(operation.id, title, &given) };
    let title = target.map_or(title.into(), |target| format!("{title}: {target}"));
    let back = Cell::link(view.t("Back", "Quay lại"), own_path(view.get("back")));
    (title, vec![summary, Block::Form(form), Block::Line(vec![back])])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::OPERATIONS;

    #[test]
    fn every_act_that_destroys_something_is_explained_in_vietnamese() {
        for operation in OPERATIONS.iter().filter(|it| it.confirmed().is_some()) {
            assert!(vietnamese(operation.id).is_some(), "add {} to templates/confirmations.vi.txt", operation.id);
        }
    }
}
