"""An emulated machine with Debian's Samba and NFS servers, and its clients' mounts.

Both protocols have the shares `library`, `results` and `archive`. The last is the
library again, but the server refuses all writes.
"""

from tests.support.machines.old_computer import ADDRESSES, UID, Debian, OldComputer

SERVER = Debian("bookworm", packages=("samba", "nfs-kernel-server"))
CLIENT_PACKAGES = "cifs-utils", "nfs-common"
SET_UP = r"""
install -d -o bob -g bob /srv/{smb,nfs}/{library,results,archive}
for kind in smb nfs; do
    echo "/srv/$kind/library /srv/$kind/archive none bind" >>/etc/fstab
done
mount -a
printf '[%s]\npath = /srv/smb/%s\nread only = %s\n' \
    library{,} no results{,} no archive{,} yes >>/etc/samba/smb.conf
printf 'secret\nsecret\n' | smbpasswd -sa bob
printf '/srv/nfs/%s *(%s,no_subtree_check)\n' \
    library rw results rw archive ro,fsid=7 >/etc/exports
systemctl restart smbd nfs-server
sync
"""
# Only the options that a mount needs, so all others are the client's defaults.
MOUNTS = {
    "smb": f"mount -t cifs -o user=bob,pass=secret,uid={UID},gid={UID} //{{}}/{{}}",
    "nfs": "mount -t nfs {}:/srv/nfs/{}",
}


class FileServer(OldComputer):
    """It has no node."""

    name = "nas"

    def share(self):
        self.check(SET_UP, "root")

    def mount(self, client, kind, share, point):
        mount = MOUNTS[kind].format(ADDRESSES[self.name], share)
        client.check(f"mkdir -p {point}; {mount} {point}", "root")
