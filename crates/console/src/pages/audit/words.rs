//! Puts the actions of audit records into words. Most actions are a verb and a noun, which are translated apart.

use crate::page::{Cell, Language};

/// Actions whose own words say too little: the action, English and Vietnamese.
const PHRASES: &[(&str, &str, &str)] = &[
    ("sign in", "Sign in", "Đăng nhập"),
    ("use key", "Use a personal access key", "Dùng khóa truy cập riêng"),
    ("prove", "Give a one-time code", "Nhập mã dùng một lần"),
    ("sign out", "Sign out", "Đăng xuất"),
    ("certify", "Get a certificate by signing in", "Nhận chứng thư qua đăng nhập"),
    ("sign link", "Sign a link to an object", "Ký liên kết tới đối tượng"),
    ("sign form", "Sign an upload", "Ký lượt tải lên"),
    ("change identities", "Change users, keys or policies", "Thay đổi người dùng, khóa hoặc chính sách"),
    ("put operator", "Add or renew an operator", "Thêm hoặc gia hạn người vận hành"),
    ("put object", "Write an object", "Ghi đối tượng"),
    ("get object", "Read an object", "Đọc đối tượng"),
    ("set state", "Change the state of a node or disk", "Đổi trạng thái nút hoặc ổ đĩa"),
    ("set domain", "Name the rack of a machine", "Khai báo tủ rack của máy"),
    ("cordon", "Cordon a node", "Ngừng ghi mới vào nút"),
    ("uncordon", "Uncordon a node", "Cho nút nhận ghi trở lại"),
    ("approve", "Approve a proposal", "Phê duyệt đề xuất"),
    ("reject", "Reject a proposal", "Từ chối đề xuất"),
    ("publish", "Publish open data", "Công bố dữ liệu mở"),
    ("withdraw", "Withdraw open data", "Gỡ dữ liệu mở"),
    ("lend kek", "Lease an encryption key", "Cấp tạm khóa mã hóa"),
    ("ask share", "Ask for a share", "Đề nghị chia sẻ"),
    ("ask label", "Ask for a label", "Đề nghị gắn nhãn"),
    ("ask erasure", "Ask for an erasure", "Đề nghị xóa vĩnh viễn"),
    ("withdraw request", "Withdraw a request", "Rút lại đề nghị"),
    ("attach to user", "Give a user a policy", "Gắn chính sách cho người dùng"),
    ("detach from user", "Take a policy from a user", "Gỡ chính sách của người dùng"),
    ("attach to group", "Give a group a policy", "Gắn chính sách cho nhóm"),
    ("detach from group", "Take a policy from a group", "Gỡ chính sách của nhóm"),
];

/// Verbs and nouns with their Vietnamese.
const TERMS: &str = "add=Thêm,apply=Áp dụng,attach=Gắn,cancel=Hủy,change=Thay đổi,clear=Gỡ,configure=Cấu hình,\
    confirm=Xác nhận,control=Điều khiển,copy=Sao chép,create=Tạo,decline=Từ chối,delete=Xóa,detach=Gỡ,\
    disable=Vô hiệu hóa,drain=Rút dữ liệu khỏi,enable=Kích hoạt,end=Chấm dứt,enforce=Bắt buộc,export=Xuất,get=Xem,\
    grant=Chấp thuận,head=Xem thông tin,list=Liệt kê,make=Lập,pause=Tạm dừng,put=Đặt,record=Ghi nhận,\
    recover=Khôi phục,register=Đăng ký,reject=Từ chối,remove=Gỡ bỏ,replace=Thay,reset=Đặt lại,resume=Mở lại,\
    revoke=Thu hồi,search=Tìm trong,set=Đặt,start=Bắt đầu,stop=Dừng,suspend=Tạm khóa,update=Cập nhật,\
    access key=khóa truy cập,access keys=khóa truy cập,account=tài khoản,accounts=tài khoản,\
    account usage=mức sử dụng,bucket=bucket,buckets=bucket,bucket policy=chính sách bucket,\
    bucket versioning=chế độ phiên bản,certificate=chứng thư,disk=ổ đĩa,disks=các ổ đĩa,erasure=xóa vĩnh viễn,\
    group=nhóm,job=tác vụ,key=khóa truy cập,key status=trạng thái khóa,label=nhãn,lock=khóa đối tượng,\
    lockout=lệnh chặn,member=thành viên,node=nút,object=đối tượng,objects=đối tượng,objects v2=đối tượng,\
    operator=người vận hành,password=mật khẩu,plan=kế hoạch,policies=chính sách,policy=chính sách,\
    profile=hồ sơ an ninh,proposal=đề xuất,quota=hạn mức,request=đề nghị,review=đợt rà soát,roles=phân quyền,\
    root key=khóa gốc,rule=quy tắc vòng đời,share=chia sẻ,shares=chia sẻ,shred=hủy khóa mã hóa,\
    trail=nhật ký kiểm toán,user=người dùng,users=người dùng,user policy=chính sách của người dùng,\
    user status=trạng thái người dùng,version=phiên bản,versioning=chế độ phiên bản";

/// Returns `create bucket` for `CreateBucket`, `Console:create_bucket`, and the commit `CreateBucket:…` of a request.
fn phrase(action: &str) -> String {
    let name = action.trim_start_matches("Console:").split(':').next().unwrap_or_default().replace("_own_", "_");
    let mut phrase = String::new();
    for one in name.chars() {
        phrase.extend((one.is_ascii_uppercase() && !phrase.is_empty()).then_some(' '));
        phrase.push(if one == '_' { ' ' } else { one.to_ascii_lowercase() });
    }
    phrase
}

/// Shows an action in words. One without a translation stays English.
pub fn action(language: Language, action: &str) -> Cell {
    let phrase = phrase(action);
    if let Some(&(_, english, vietnamese)) = PHRASES.iter().find(|(name, ..)| *name == phrase) {
        return Cell::Text(language.of(english, vietnamese).into());
    }
    let term = |word: &str| TERMS.split(',').find_map(|pair| pair.strip_prefix(word)?.strip_prefix('='));
    let translated = phrase.split_once(' ').and_then(|(verb, noun)| term(verb).zip(term(noun)));
    match translated.filter(|_| language == Language::Vietnamese) {
        Some((verb, noun)) => Cell::Text(format!("{verb} {noun}")),
        None => {
            let mut letters = phrase.chars();
            Cell::English(letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_is_put_into_words_and_an_unknown_one_stays_english() {
        for (language, name, wanted) in [
            (Language::English, "Console:create_own_user", "Create user"),
            (Language::Vietnamese, "PutBucketPolicy:ChangeIdentities", "Đặt chính sách bucket"),
            (Language::Vietnamese, "Console:SignIn", "Đăng nhập"),
            (Language::Vietnamese, "RebuildIndex", "Rebuild index"),
        ] {
            assert!(
                matches!(action(language, name), Cell::Text(text) | Cell::English(text) if text == wanted),
                "{name}"
            );
        }
    }
}
