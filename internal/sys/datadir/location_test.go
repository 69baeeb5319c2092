package datadir

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestLocationChangesOnCopyButNotOnRename(t *testing.T) {
	parent := t.TempDir()
	dir, copied, renamed := filepath.Join(parent, "a"), filepath.Join(parent, "b"), filepath.Join(parent, "c")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	place := func(dir string) Location {
		t.Helper()
		p, err := LocationOf(dir)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	first := place(dir)
	if out, err := exec.Command("cp", "-a", dir, copied).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got := place(copied); got.Directory == first.Directory || got.Machine != "" && got.Machine == first.Machine {
		t.Errorf("the copy is %+v, too", got)
	}
	if err := os.Rename(dir, renamed); err != nil {
		t.Fatal(err)
	}
	if got := place(renamed); got != first {
		t.Errorf("renamed: %+v, was %+v", got, first)
	}
}

func TestHardwareIDRequiresUniqueHardware(t *testing.T) {
	const uuid, machine = "sys/class/dmi/id/product_uuid", "etc/machine-id"
	card := func(address, kind string) map[string]string {
		const at = "sys/class/net/eth0/"
		return map[string]string{at + "device": "", at + "address": address, at + "addr_assign_type": kind, machine: "m"}
	}
	for _, c := range []struct {
		name  string
		files map[string]string
		want  string
	}{
		{"an installation alone", map[string]string{machine: "m\n"}, ""},
		{"a mainboard", map[string]string{machine: "m\n", uuid: "U\n"}, "U m"},
		{"a network card", card("3c:ec:ef:00:00:01\n", "0\n"), "3c:ec:ef:00:00:01 m"},
		{"a virtual card and the physical one behind it", map[string]string{
			"sys/class/net/eth0/device": "", "sys/class/net/eth0/address": "3c:ec:ef:00:00:01", "sys/class/net/eth0/addr_assign_type": "0",
			"sys/class/net/eth1/device": "", "sys/class/net/eth1/address": "3c:ec:ef:00:00:01",
			"sys/class/net/eth1/addr_assign_type": "0", machine: "m",
		}, "3c:ec:ef:00:00:01 m"},
		{"a card of a virtual machine", card("52:54:00:12:34:56\n", "0\n"), ""},
		{"a card with a random address", card("3c:ec:ef:00:00:01\n", "1\n"), ""},
	} {
		root := t.TempDir()
		for name, text := range c.files {
			path := filepath.Join(root, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := hardwareID(root); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}
