//! The cluster's warnings and notes on a page. In Vietnamese, the title of a warning's code stands before the cluster's
//! own words, which name the nodes and disks.

use super::context::{View, items, word};
use crate::page::{Block, Language, Rendered, State};
use askama::Template;
use plinth_diagnostics::health::verdict::DOMAIN_DOWN;
use serde_json::Value;

/// A code and its Vietnamese title on each line.
const TITLES: &str = include_str!("../../templates/warnings.vi.txt");

#[derive(Template)]
#[template(path = "notices.html")]
struct Notices<'a> {
    language: Language,
    name: &'static str,
    notices: Vec<Notice<'a>>,
}

/// Empty texts are left out.
#[derive(Default)]
struct Notice<'a> {
    tone: &'static str,
    badge: &'static str,
    code: &'a str,
    /// In the page's language.
    title: &'static str,
    /// The cluster's words.
    text: &'a str,
    /// The command to run.
    next: &'a str,
    /// Of a failure domain that is down: the names of its nodes, and the codes and words of the warnings about them.
    nodes: String,
    folded: Vec<(&'a str, &'a str)>,
}

fn vietnamese(code: &str) -> Option<&'static str> {
    TITLES.lines().find_map(|line| line.strip_prefix(code)?.strip_prefix(' '))
}

/// Returns the title of a code if the page is not in the cluster's language.
pub fn translation(view: &View, code: &Value) -> Option<&'static str> {
    vietnamese(word(code)).filter(|_| view.language == Language::Vietnamese)
}

fn block(view: &View, name: &'static str, notices: Vec<Notice<'_>>) -> Block {
    Block::Part(Rendered::of(&Notices { language: view.language, name, notices }))
}

fn notice<'a>(view: &View, reason: &'a Value) -> Notice<'a> {
    Notice {
        tone: State::of(view.language, &reason["severity"]).tone,
        badge: match reason["severity"] == "CRITICAL" {
            true => view.t("Critical", "Nghiêm trọng"),
            false => view.t("Warning", "Cảnh báo"),
        },
        code: word(&reason["code"]),
        title: translation(view, &reason["code"]).unwrap_or_default(),
        text: word(&reason["text"]),
        next: word(&reason["next"]),
        ..Notice::default()
    }
}

/// Shows why a cluster is not OK. A failure domain that is down comes first, with the warnings about its nodes folded below.
pub fn reasons(view: &View, status: &Value) -> Vec<Block> {
    let all = items(&status["reasons"]);
    let mut notices = Vec::new();
    for domain in items(&status["down_domains"]) {
        let own = all.iter().filter(|reason| reason["down_domain"] == domain["name"]);
        let (outages, parts): (Vec<&Value>, Vec<&Value>) = own.partition(|reason| reason["code"] == DOMAIN_DOWN);
        notices.extend(outages.first().map(|outage| Notice {
            nodes: Vec::from_iter(items(&domain["nodes"]).iter().map(word)).join(", "),
            folded: parts.iter().map(|part| (word(&part["code"]), word(&part["text"]))).collect(),
            ..notice(view, outage)
        }));
    }
    notices.extend(all.iter().filter(|reason| reason["down_domain"].is_null()).map(|reason| notice(view, reason)));
    let name = view.t("Warnings", "Cảnh báo của cụm");
    let none =
        view.t("The cluster has no warning. There is nothing to do.", "Cụm không có cảnh báo nào. Không cần làm gì.");
    vec![Block::Heading(name), if notices.is_empty() { Block::text(none) } else { block(view, name, notices) }]
}

/// Shows the problems of a node. Each begins with its code, unless it says why the node does not answer.
pub fn of_node(view: &View, problems: &Value) -> Option<Block> {
    let (name, mut notices) = (view.t("Warning", "Cảnh báo"), Vec::new());
    for problem in items(problems).iter().map(word) {
        let (code, text) = problem.split_once(' ').filter(|it| vietnamese(it.0).is_some()).unwrap_or(("", problem));
        let title = translation(view, &Value::from(code)).unwrap_or_default();
        notices.push(Notice { tone: "warn", badge: name, code, title, text, ..Notice::default() });
    }
    (!notices.is_empty()).then(|| block(view, name, notices))
}

/// Shows the lines DOMAINS and LAYOUT of `plinth status`: risks that the operator has chosen, and that are no warnings.
pub fn layout(view: &View, status: &Value) -> Block {
    let badge = view.t("Failure domains", "Miền lỗi");
    let mut notices = vec![match status["needed_domain"].as_str() {
        Some(text) => {
            let title = view.t("", "Có một miền lỗi mà nếu mất thì việc ghi, hoặc cả việc đọc, sẽ dừng");
            let next = word(&status["needed_domain_remedy"]);
            Notice { tone: "warn", badge, title, text, next, ..Notice::default() }
        }
        None if status["gateway_domain"].is_string() => {
            let title = view.t(
                "All gateways are in one failure domain, so S3 stops without it",
                "Mọi gateway đều nằm trong một miền lỗi, nên S3 sẽ dừng nếu mất miền đó",
            );
            let text = word(&status["gateway_domain"]);
            let next = "plinth cluster token create --roles gateway";
            Notice { tone: "warn", badge, title, text, next, ..Notice::default() }
        }
        None if !items(&status["down_domains"]).is_empty() => {
            let title = view.t(
                "A failure domain is down. Until it is back or rebuilt, don't count on surviving the loss of another one",
                "Một miền lỗi đang ngừng hoạt động. Cho đến khi miền đó trở lại hoặc được dựng lại, cụm có thể không chịu được việc mất thêm một miền",
            );
            Notice { tone: "warn", badge, title, ..Notice::default() }
        }
        None if status["writes"] == false => {
            let title = view.t(
                "Once all disks take writes and repair is done, the layout tolerates the loss of any one failure domain",
                "Khi mọi ổ đĩa đều nhận ghi và việc sửa chữa đã xong, bố trí này chịu được việc mất một miền lỗi bất kỳ",
            );
            Notice { tone: "warn", badge, title, ..Notice::default() }
        }
        None => {
            let title = view.t(
                "By the layout, writes go on without any one failure domain",
                "Theo bố trí hiện tại, việc ghi vẫn tiếp tục khi mất một miền lỗi bất kỳ",
            );
            Notice { tone: "good", badge, title, ..Notice::default() }
        }
    }];
    let titles = [
        ("all data is on one machine", "Toàn bộ dữ liệu nằm trên một máy và sẽ mất nếu máy đó hỏng"),
        ("would lose data", "Mất một miền lỗi sẽ làm mất dữ liệu"),
        ("no new objects yet", "Có ổ đĩa chưa nhận đối tượng mới"),
        ("rotating disks and flash", "Một nhóm có cả ổ quay và ổ flash nên chậm như ổ quay"),
    ];
    for text in items(&status["layout_notes"]).iter().map(word) {
        let title = titles.iter().find(|it| text.contains(it.0)).map_or("", |it| view.t("", it.1));
        notices.push(Notice { tone: "warn", badge: view.t("Layout", "Bố trí"), title, text, ..Notice::default() });
    }
    block(view, badge, notices)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_warning_has_a_vietnamese_title() {
        // The codes of errors have four digits.
        let warnings: Vec<String> = plinth_admin::explain::codes().into_iter().filter(|code| code.len() == 4).collect();
        let lacking: Vec<&String> = warnings.iter().filter(|code| vietnamese(code).is_none()).collect();
        assert!(lacking.is_empty(), "add {lacking:?} to templates/warnings.vi.txt");
        assert_eq!(TITLES.lines().count(), warnings.len(), "a line has no code of the catalogue");
    }
}
