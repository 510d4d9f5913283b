"""Scripts that make, change and describe a small git repository."""

FIXED_TIME = "export GIT_{AUTHOR,COMMITTER}_DATE=2020-01-01T00:00Z\n"
SETUP = """
git init -q --template=; git symbolic-ref HEAD refs/heads/main
git config user.name Ann; git config user.email ann@example.invalid
git config gc.reflogExpire never; git config gc.reflogExpireUnreachable never
echo 1 >a; echo 1 >b; git add .; git commit -qm one; git branch old
git checkout -qb side; echo side >b; git commit -qam side; git checkout -q main
"""
# Each of these removes files of the repository that were there when it began.
STEPS = [
    "git branch -m old old/new; echo 2 >a; git commit -am2; git merge --no-commit side",
    "git commit -m merge; git branch -m old/new old; echo 3 >a; git stash",
    "git stash pop; git commit -am 3; git branch -d side; ! git rebase -x false HEAD^",
    "git rebase --continue; echo 4 >a; git commit -am 4 && git gc",
]
STATE = """
git status; git log --all --format='%H %D %s'; git stash list; git fsck 2>&1
find . ! -name 'pack-*' | sort
"""
