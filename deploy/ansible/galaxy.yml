---
namespace: plinth
name: deploy
version: 0.6.0
description: Installs, grows and upgrades a Plinth cluster on Debian
readme: README.md
authors: [Plinth maintainers]
license: [Apache-2.0]
tags: [storage, linux]
repository: https://plinth.example/plinth
