//! Parses `--reason`. Other operators read the text in `plinth status`, so it must not be able to add lines there.

use plinth_protocol::text::is_deceptive;

/// Accepts one line of text.
pub fn any(text: &str) -> Result<String, String> {
    match text.chars().find(|one| is_deceptive(*one)) {
        Some(one) => Err(format!("a reason is one line of plain text, and this one has U+{:04X}", u32::from(one))),
        None => Ok(text.to_owned()),
    }
}

/// Accepts one line that is not empty.
pub fn required(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("a reason is required".into()) } else { any(text) }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    fn count_checked(command: &clap::Command) -> usize {
        let own = command.get_arguments().filter(|argument| argument.get_id() == "reason").inspect(|argument| {
            let alone = clap::Arg::new("reason").long("reason").value_parser(argument.get_value_parser().clone());
            let parse = |text| clap::Command::new("c").arg(alone.clone()).try_get_matches_from(["c", "--reason", text]);
            assert!(parse("một lý do").is_ok() && parse("a\nb").is_err(), "{}", command.get_name());
        });
        own.count() + command.get_subcommands().map(count_checked).sum::<usize>()
    }

    #[test]
    fn no_command_takes_a_reason_of_two_lines() {
        assert!(count_checked(&crate::Cli::command()) >= 19);
    }
}
