# Creates two projects that use a hook from a third repository, and leaves a change of one in pre-commit's cache.
git config --global user.name Test
git config --global user.email test@example.com

git init -q ~/src/hooks
cd ~/src/hooks
echo '[{id: check, name: check, entry: check.sh, language: script, verbose: true}]' >.pre-commit-hooks.yaml
printf '#!/bin/sh\necho the hook ran\n' >check.sh
chmod +x check.sh
git add .
git commit -qm first
git tag v1.0

for name in project other; do
    git init -q ~/src/$name
    cd ~/src/$name
    echo "repos: [{repo: $HOME/src/hooks, rev: v1.0, hooks: [{id: check}]}]" >.pre-commit-config.yaml
    touch staged unstaged
    pre-commit install
    git add .
    git commit -qm first
done

echo hunter2 >unstaged
git commit -qm partial --allow-empty
grep -r hunter2 ~/.cache/pre-commit
