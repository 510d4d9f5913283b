# shellcheck shell=bash
# Loaded by bash-completion at the first Tab after `leoronic`. The functions register their own completion.
# shellcheck source=bin/leoronic_utilities
source leoronic_utilities
