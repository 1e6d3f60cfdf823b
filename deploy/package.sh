#!/usr/bin/env bash
# Builds the Debian package and the tarball in $DIST (default: dist/), with release builds of both
# programs, or with the programs in the folder $PROGRAMS if that is set.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
DIST="$(realpath --canonicalize-missing -- "${DIST:-dist}")"
VERSION="${VERSION:-$(sed -n '/^\[workspace.package\]/,/^\[/ s/^version = "\(.*\)"/\1/p' Cargo.toml)}"
# Makes the files reproducible: the same commit has the same bytes.
SOURCE_DATE_EPOCH="${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT

die() {
  echo "package.sh: $*" >&2
  exit 1
}

# Builds for release. Links the C++ library statically, as older systems have an older one than the
# compiler's.
build() {
  local library static
  export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$HOME/.cache/tidegate/target}"
  library="$(c++ -print-file-name=libstdc++.a)"
  [[ "$library" == /* ]] || die "libstdc++.a is missing; install the development files of the C++ compiler"
  # The linker uses the first libstdc++ that it finds, and this folder has only the static one.
  static="$CARGO_TARGET_DIR/static"
  mkdir -p "$static"
  ln -sf "$library" "$static/libstdc++.a"
  cargo build --release --locked -p tidegate-node -p tidegate-cli --bins \
    --config "target.'cfg(target_env = \"gnu\")'.rustflags = ['-L', 'native=$static']"
  PROGRAMS="$CARGO_TARGET_DIR/release"
  ! grep -q 'NEEDED.*libstdc++' <<<"$(objdump -p "$PROGRAMS/tidegated")" || die "tidegated still needs the shared C++ library; check how it was linked"
}

# The newest version of a library's symbols (such as GLIBC) that the programs need; empty if they
# need none.
newest() { objdump -T "$work"/usr/bin/* | grep -oP "\\b$1_\\K[0-9.]+" | sort -uV | tail -n 1; }

# Collects the files of both packages below $work/usr, at the paths of a Debian package.
gather() {
  local share="$work/usr/share" pages="$work/pages" page program
  for program in tidegate tidegated; do
    [[ -x "$PROGRAMS/$program" ]] || die "$PROGRAMS/$program is missing"
    install -D -m 755 "$PROGRAMS/$program" "$work/usr/bin/$program"
    strip "$work/usr/bin/$program"
    "$work/usr/bin/$program" manual "$pages"
    install -D -m 644 "$pages/$program.bash" "$share/bash-completion/completions/$program"
    install -D -m 644 "$pages/_$program" "$share/zsh/site-functions/_$program"
    install -D -m 644 "$pages/$program.fish" "$share/fish/vendor_completions.d/$program.fish"
  done
  for page in "$pages"/*.1; do
    install -D -m 644 "$page" "$share/man/man1/${page##*/}"
  done
  gzip -9n "$share"/man/man1/*
  install -D -m 644 deploy/package/tidegated.service "$work/usr/lib/systemd/system/tidegated.service"
  install -D -m 644 deploy/package/tidegate.sysusers "$work/usr/lib/sysusers.d/tidegate.conf"
  install -D -m 755 deploy/rolling-restart.sh "$share/tidegate/rolling-restart.sh"
  # The service may write to this folder.
  sed 's|/tmp/tidegate-demo|/var/lib/tidegate/exports|' deploy/orders.toml >"$share/tidegate/orders.toml"
  install -D -m 644 LICENSE "$share/doc/tidegate/copyright"
  install -D -m 644 CHANGELOG.md "$share/doc/tidegate/CHANGELOG.md"
  deploy/package/licenses.py | gzip -9n >"$share/doc/tidegate/licenses.gz"
  chmod -R u=rwX,go=rX "$work/usr"
}

# dpkg's name of this machine's architecture.
architecture() {
  case "$(uname -m)" in
    x86_64) echo amd64 ;;
    aarch64) echo arm64 ;;
    *) uname -m ;;
  esac
}

debian_package() {
  local root="$work/deb" file="$DIST/tidegate_${VERSION}_$(architecture).deb" depends
  mkdir -p "$root/DEBIAN"
  cp -r "$work/usr" "$root/usr"
  # Debian's zsh looks for completions there.
  mv "$root/usr/share/zsh/site-functions" "$root/usr/share/zsh/vendor-completions"
  install -D -m 644 deploy/package/node.toml "$root/etc/tidegate/node.toml"
  install -D -m 644 deploy/package/needrestart.conf "$root/etc/needrestart/conf.d/tidegate.conf"
  (cd "$root" && find etc -type f -printf '/%p\n' | sort) >"$root/DEBIAN/conffiles"
  install -m 755 deploy/package/{postinst,prerm,postrm} "$root/DEBIAN/"
  depends="libc6 (>= $(newest GLIBC)), libgcc-s1, systemd | systemd-standalone-sysusers"
  [[ -z "$(newest OPENSSL)" ]] || depends+=", libssl3 (>= $(newest OPENSSL))"
  # Only programs that `build` has not built need the shared library.
  [[ -z "$(newest GLIBCXX)" ]] || depends+=", libstdc++6 (>= $(c++ -dumpversion))"
  cat >"$root/DEBIAN/control" <<CONTROL
Package: tidegate
Version: $VERSION
Architecture: $(architecture)
Maintainer: Tidegate <root@localhost>
Section: database
Priority: optional
Depends: $depends
Suggests: python3
Installed-Size: $(du -ks "$root/usr" | cut -f1)
Description: export a NoSQL store: all of its data, then every change
 To lakes, databases, files and live feeds, in order per key. tidegated is a node
 of the cluster, tidegate is the command line.
CONTROL
  (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
  dpkg-deb --root-owner-group -Zzstd -z9 --build "$root" "$file" >/dev/null
  echo "$file"
}

# The tarball for /usr/local or any other folder.
tarball() {
  local name="tidegate-$VERSION" file
  file="$DIST/$name-$(uname -m)-linux.tar.gz"
  mv "$work/usr" "$work/$name"
  install -m 644 deploy/package/node.toml "$work/$name/share/tidegate/node.toml"
  sed -i 's|/usr/bin/|/usr/local/bin/|' "$work/$name/lib/systemd/system/tidegated.service"
  tar --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$work" -c "$name" | gzip -6n >"$file"
  echo "$file"
}

[[ -n "${PROGRAMS:-}" ]] || build
mkdir -p "$DIST"
gather
needs="glibc $(newest GLIBC)"
[[ -z "$(newest OPENSSL)" ]] || needs+=" and OpenSSL $(newest OPENSSL)"
if command -v dpkg-deb >/dev/null; then
  debian_package
else
  echo "package.sh: dpkg-deb is missing, so there is no Debian package" >&2
fi
tarball
echo "The programs need $needs or newer."
