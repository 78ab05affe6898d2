//! The console's forms for signing in.

use super::context::View;
use crate::page::{Block, Cell, Field, Form};
use crate::settings::Role;

/// Returns the input for a one-time code.
pub fn code(view: &View) -> Field {
    Field { autocomplete: "one-time-code", ..Field::required("code", view.t("One-time code", "Mã dùng một lần")) }
}

fn password(name: &'static str, label: &'static str, autocomplete: &'static str) -> Field {
    Field { kind: "password", autocomplete, ..Field::required(name, label) }
}

fn key(view: &View) -> Vec<Block> {
    let use_of = view.t(
        "Your data is reached with the rights of this key. The console keeps it in memory, for this session alone.",
        "Dữ liệu của bạn được truy cập theo quyền của khóa này. Máy chủ chỉ giữ khóa trong bộ nhớ, cho riêng phiên này.",
    );
    let mut form = Form::of("use_key", view.t("Use the key", "Dùng khóa"), &[("back", "/buckets")])
        .with(Field::required("access_key", view.t("Access key", "Khóa truy cập")))
        .with(password("secret_key", view.t("Secret key", "Khóa bí mật"), "off"));
    // An agency has no role until it has given a key.
    if view.role <= Some(Role::Agency) {
        let label = view.t("Remember it in this browser for 30 days", "Ghi nhớ trên trình duyệt này trong 30 ngày");
        form = form.with(Field { kind: "checkbox", value: "true".into(), ..Field::optional("remember", label) });
    }
    let mut blocks = vec![Block::text(use_of), Block::Form(form)];
    if view.has_sealed_key() {
        let button = view.t("Forget the key in this browser", "Xóa khóa đã ghi nhớ trên trình duyệt này");
        blocks.push(Block::Form(Form { action: "/key/forget".into(), button, ..Form::default() }));
    }
    blocks
}

/// The form for what a session `needs` next: a code, a password, an access key, or else a sign-in.
pub fn form(view: &View, needs: &str) -> (String, Vec<Block>) {
    let (title, blocks) = match needs {
        "code" => {
            let form = Form::of("prove", view.t("Continue", "Tiếp tục"), &[]).with(code(view));
            (view.t("Second factor", "Xác thực bước hai"), vec![Block::Form(form)])
        }
        "password" => {
            let rules = view.t(
                "At least 14 characters, with a small letter, a capital, a digit and another character. None of your last 10.",
                "Ít nhất 14 ký tự, gồm chữ thường, chữ hoa, chữ số và ký tự đặc biệt. Không trùng 10 mật khẩu gần nhất.",
            );
            let form = Form::of("change_password", view.t("Change the password", "Đổi mật khẩu"), &[])
                .with(password("password", view.t("Present password", "Mật khẩu hiện tại"), "current-password"))
                .with(password("new_password", view.t("New password", "Mật khẩu mới"), "new-password"));
            (view.t("Choose a new password", "Chọn mật khẩu mới"), vec![Block::text(rules), Block::Form(form)])
        }
        "key" => (view.t("Your access key", "Khóa truy cập của bạn"), key(view)),
        _ if view.is_demo() => {
            let how = view.t(
                "A demo has no passwords. Open the link that it has printed. The link signs in one browser, once: for a new one, start the demo again.",
                "Bản dùng thử không có mật khẩu. Hãy mở liên kết mà nó đã in ra. Liên kết chỉ dùng được một lần, trên một trình duyệt: để có liên kết mới, hãy khởi động lại bản dùng thử.",
            );
            (view.t("Sign in", "Đăng nhập"), vec![Block::text(how)])
        }
        _ => {
            let title = view.t("Sign in", "Đăng nhập");
            let form = Form::of("sign_in", title, &[])
                .with(Field {
                    autocomplete: "username", ..Field::required("name", view.t("Name", "Tên đăng nhập"))
                })
                .with(password("password", view.t("Password", "Mật khẩu"), "current-password"))
                .with(code(view));
            let provider =
                Cell::link(view.t("Sign in with your organisation", "Đăng nhập qua tổ chức của bạn"), "/oidc/begin");
            (
                title,
                std::iter::once(Block::Form(form)).chain(view.links().0.then(|| Block::Line(vec![provider]))).collect(),
            )
        }
    };
    (title.into(), blocks)
}
