# What the test's driver does for the method $0: disks are files of a pool that all nodes reach, with ext4 on loop devices. Calls out of order are noted in `wrong`.
set -eu
cd "$POOL"
disk=disks/$ID
wrong() { echo "$0 $ID on $NODE: $1" | tee -a wrong >&2; exit 1; }
hurts() { [ -e "$0.$1" ]; }
unmount() { if mountpoint -q "$1"; then umount "$1"; fi; }
echo "$0 $ID" >>calls
while hurts hangs; do touch hanging; sleep 0.05; done
if hurts lies; then exit 0; fi
if hurts shouts; then printf '\033[2Jloud%05000d' 0 >&2; exit 1; fi
case $0 in
NodeUn*) ;;
Node*) [ "${key:-}" = of-nodes ] || wrong 'not the secret of nodes' ;;
*) [ "${key:-}" = of-controllers ] || wrong 'not the secret of controllers' ;;
esac
case $0 in
CreateVolume | CreateSnapshot)
    [ ! -e "$disk" ] || exit 0
    [ -z "$FROM" ] || cp --sparse=always "disks/$FROM" "$disk"
    truncate -s ">$SIZE" "$disk"
    ;;
DeleteVolume | DeleteSnapshot)
    [ ! -e "$disk.at" ] || wrong 'it is attached'
    rm -f "$disk"
    ;;
ControllerPublishVolume)
    [ ! -e "$disk.at" ] || [ "$(cat "$disk.at")" = "$AT" ] || wrong 'another node has it'
    echo "$AT" >"$disk.at"
    ;;
ControllerUnpublishVolume)
    [ -e "$disk.at" ] && [ "$(cat "$disk.at")" = "$AT" ] || exit 0
    if [ -e "$disk.staged.$AT" ]; then
        # As storage cuts a node off: what that still writes, or has in its memory, never reaches the disk.
        until cp --sparse=always "$disk" "$disk.new" && cmp -s "$disk" "$disk.new"; do :; done
        mv "$disk.new" "$disk"
        echo "$ID" >>forced
    fi
    rm "$disk.at"
    ;;
ControllerExpandVolume) truncate -s ">$SIZE" "$disk" ;;
NodeStageVolume)
    [ "$(cat "$disk.at")" = "id-$NODE" ] && [ "${attached:-}" = "id-$NODE" ] || wrong 'it is not attached'
    if [ -z "$TYPE" ]; then
        [ -s "$STAGING/device" ] || losetup --find --show "$disk" >"$STAGING/device"
    elif ! mountpoint -q "$STAGING"; then
        blkid -p "$disk" || "mkfs.$TYPE" -q "$disk"
        mount -o "loop,$OPTIONS" "$disk" "$STAGING"
    fi
    touch "$disk.staged.id-$NODE"
    ;;
NodePublishVolume)
    if mountpoint -q "$TARGET"; then
        [ -n "$STAGING" ] || echo "$CONTEXT" >"$TARGET/again"
    elif [ -z "$STAGING" ]; then
        mkdir -p "$TARGET" && mount -t tmpfs inline "$TARGET" && echo "$CONTEXT" >"$TARGET/context"
    elif [ -e "$STAGING/device" ]; then
        touch "$TARGET" && mount --bind "$(cat "$STAGING/device")" "$TARGET"
    else
        mountpoint -q "$STAGING" || wrong 'it is not staged'
        mkdir -p "$TARGET" && mount --bind "$STAGING" "$TARGET"
    fi
    ;;
NodeExpandVolume) losetup --set-capacity "/dev/loop$((0x$(stat -c %T "$TARGET")))" ;;
NodeUnpublishVolume) unmount "$TARGET" ;;
NodeUnstageVolume)
    if [ -e "$STAGING/device" ]; then
        losetup --detach "$(cat "$STAGING/device")" && rm "$STAGING/device"
    elif mountpoint -q "$STAGING"; then
        ! findmnt -rn -S "$(findmnt -n -o SOURCE "$STAGING")" | grep -q /pods/ || wrong 'a pod has it'
        umount "$STAGING"
    fi
    rm -f "$disk.staged.id-$NODE"
    ;;
esac
if hurts crashes; then rm "$0.crashes"; exit 99; fi
