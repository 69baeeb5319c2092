// Package seccomp compiles the RuntimeDefault seccomp profile to a BPF program. agent/supervisor
// installs the program in containers.
package seccomp

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/elastic/go-seccomp-bpf/arch"
	profile "github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
)

// RuntimeDefault compiles Docker's default profile for this architecture. The argument caps is the
// container's capability bounding set. The result is an array of struct sock_filter in native byte
// order, and is smaller than 8 KiB.
//
// Denied system calls and calls of other architectures fail with EPERM. Calls that are newer than
// the profile fail with ENOSYS, so that programs fall back to older calls.
func RuntimeDefault(caps spec.CapabilitySet) ([]byte, error) {
	p, err := profile.GetDefaultProfile(&specs.Spec{Process: &specs.Process{
		Capabilities: &specs.LinuxCapabilities{Bounding: kernelNames(caps)},
	}})
	if err != nil {
		return nil, fmt.Errorf("default seccomp profile: %w", err)
	}
	machine, err := arch.GetInfo("")
	if err != nil {
		return nil, fmt.Errorf("default seccomp profile: %w", err)
	}
	b, err := compile(p, machine)
	if err != nil {
		return nil, fmt.Errorf("default seccomp profile: %w", err)
	}
	return b, nil
}

func kernelNames(caps spec.CapabilitySet) []string {
	names := caps.Names()
	for i := range names {
		names[i] = "CAP_" + names[i]
	}
	return names
}

// These constants are the byte offsets of fields in struct seccomp_data (linux/seccomp.h). The
// kernel passes that struct to a filter.
const (
	callOffset = 0
	archOffset = 4
	argsOffset = 16
)

// x32Bit is set in all system call numbers of the x32 ABI. The filter needs this bit to recognize
// such calls, because x32 has the same architecture ID as x86-64.
const x32Bit = 0x4000_0000

// rules is a profile indexed by system call number. An unconditional rule overrides conditional
// rules for the same call.
type rules struct {
	defaultAction uint32
	newest        uint32
	unconditional map[uint32]uint32
	conditional   map[uint32][]rule
}

type rule struct {
	args   []specs.LinuxSeccompArg // the action applies only if all these conditions on the call's arguments are true
	action uint32
}

func compile(p *specs.LinuxSeccomp, machine *arch.Info) ([]byte, error) {
	r, err := indexRules(p, machine)
	if err != nil {
		return nil, err
	}
	program := []bpf.Instruction{
		bpf.LoadAbsolute{Off: archOffset, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(machine.ID), SkipTrue: 1},
		bpf.RetConstant{Val: r.defaultAction},
		bpf.LoadAbsolute{Off: callOffset, Size: 4},
	}
	if machine.ID == arch.X86_64.ID {
		program = append(program, returnIf(bpf.JumpGreaterOrEqual, x32Bit, enosys)...)
	}
	program = append(program, returnIf(bpf.JumpGreaterThan, r.newest, enosys)...)
	for _, n := range slices.Sorted(maps.Keys(r.conditional)) {
		block, err := conditional(n, r.conditional[n])
		if err != nil {
			return nil, err
		}
		program = append(program, block...)
	}
	program = append(program, r.ranges()...)
	raw, err := bpf.Assemble(append(program, bpf.RetConstant{Val: r.defaultAction}))
	if err != nil {
		return nil, err
	}
	var b []byte
	for _, i := range raw {
		b = binary.NativeEndian.AppendUint16(b, i.Op)
		b = append(b, i.Jt, i.Jf)
		b = binary.NativeEndian.AppendUint32(b, i.K)
	}
	return b, nil
}

// indexRules converts a profile to rules, skipping system calls that this architecture lacks.
func indexRules(p *specs.LinuxSeccomp, machine *arch.Info) (*rules, error) {
	r := &rules{unconditional: map[uint32]uint32{}, conditional: map[uint32][]rule{}}
	var err error
	if r.defaultAction, err = returnValue(p.DefaultAction, p.DefaultErrnoRet); err != nil {
		return nil, err
	}
	for _, call := range p.Syscalls {
		a, err := returnValue(call.Action, call.ErrnoRet)
		if err != nil {
			return nil, err
		}
		for _, name := range call.Names {
			number, ok := machine.SyscallNames[name]
			// On arm64, the table of go-seccomp-bpf v1.6.0 has another name for this system call.
			if !ok && name == "newfstatat" {
				number, ok = machine.SyscallNames["fstatat"]
			}
			if !ok {
				continue
			}
			n := uint32(number)
			r.newest = max(r.newest, n)
			if len(call.Args) > 0 {
				r.conditional[n] = append(r.conditional[n], rule{call.Args, a})
			} else {
				r.unconditional[n] = a
			}
		}
	}
	for n := range r.unconditional {
		delete(r.conditional, n)
	}
	return r, nil
}

const enosys = uint32(unix.SECCOMP_RET_ERRNO) | uint32(unix.ENOSYS)

func returnValue(a specs.LinuxSeccompAction, errno *uint) (uint32, error) {
	switch a {
	case specs.ActAllow:
		return unix.SECCOMP_RET_ALLOW, nil
	case specs.ActErrno:
		e := uint(unix.EPERM)
		if errno != nil {
			e = *errno
		}
		return unix.SECCOMP_RET_ERRNO | uint32(e)&unix.SECCOMP_RET_DATA, nil
	}
	return 0, fmt.Errorf("action %s is not known", a)
}

// returnIf emits instructions that compare the loaded system call number with n. If the comparison
// is true, the filter returns the given action.
func returnIf(cond bpf.JumpTest, n, action uint32) []bpf.Instruction {
	return []bpf.Instruction{bpf.JumpIf{Cond: cond, Val: n, SkipFalse: 1}, bpf.RetConstant{Val: action}}
}

// ranges emits the unconditional rules. Consecutive system call numbers with the same action share
// one range check.
func (r *rules) ranges() (program []bpf.Instruction) {
	numbers := slices.Sorted(maps.Keys(r.unconditional))
	for len(numbers) > 0 {
		first := numbers[0]
		n := 1
		for n < len(numbers) && numbers[n] == first+uint32(n) && r.unconditional[numbers[n]] == r.unconditional[first] {
			n++
		}
		program = append(program,
			bpf.JumpIf{Cond: bpf.JumpGreaterOrEqual, Val: first, SkipFalse: 2},
			bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: numbers[n-1], SkipTrue: 1},
			bpf.RetConstant{Val: r.unconditional[first]})
		numbers = numbers[n:]
	}
	return program
}

// conditional returns the BPF instructions that check the arguments of one system call. If no rule
// matches, the instructions load the system call number again, and the rest of the filter runs. The
// filter then returns its default action.
func conditional(number uint32, of []rule) ([]bpf.Instruction, error) {
	var body []bpf.Instruction
	for _, r := range of {
		var tests []bpf.Instruction
		// Build the checks from the last to the first. A check that fails jumps over all later
		// checks, so their length must already be known.
		for _, arg := range slices.Backward(r.args) {
			t, err := compareArg(arg, len(tests)+1)
			if err != nil {
				return nil, fmt.Errorf("call %d: %w", number, err)
			}
			tests = append(t, tests...)
		}
		body = append(append(body, tests...), bpf.RetConstant{Val: r.action})
	}
	body = append(body, bpf.LoadAbsolute{Off: callOffset, Size: 4})
	return append([]bpf.Instruction{
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: number, SkipTrue: 1},
		bpf.Jump{Skip: uint32(len(body))},
	}, body...), nil
}

// compareArg returns the BPF instructions that check one argument of a system call. If the argument
// does not match, they jump over the next instructions, whose number is the parameter skip. An
// unknown operator is an error, because a filter without that check would allow calls that the
// profile forbids.
func compareArg(a specs.LinuxSeccompArg, skip int) ([]bpf.Instruction, error) {
	high, low := uint32(a.Value>>32), uint32(a.Value)
	over, after := uint8(skip), uint8(skip+2)
	loadLow := bpf.LoadAbsolute{Off: wordOffset(a.Index, false), Size: 4}
	program := []bpf.Instruction{bpf.LoadAbsolute{Off: wordOffset(a.Index, true), Size: 4}}
	switch {
	case skip > 250:
		return nil, fmt.Errorf("too many conditions")
	case a.Op == specs.OpEqualTo:
		return append(program, bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: high, SkipTrue: after}, loadLow,
			bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: low, SkipTrue: over}), nil
	case a.Op == specs.OpMaskedEqual && a.ValueTwo == 0: // a.Value is the mask
		return append(program, bpf.JumpIf{Cond: bpf.JumpBitsSet, Val: high, SkipTrue: after}, loadLow,
			bpf.JumpIf{Cond: bpf.JumpBitsSet, Val: low, SkipTrue: over}), nil
	case a.Op == specs.OpLessThan && high == 0:
		return append(program, bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0, SkipTrue: after}, loadLow,
			bpf.JumpIf{Cond: bpf.JumpGreaterOrEqual, Val: low, SkipTrue: over}), nil
	}
	return nil, fmt.Errorf("condition %s %#x %#x is not known", a.Op, a.Value, a.ValueTwo)
}

// wordOffset returns the offset of the high or low 32 bits of a system call argument.
func wordOffset(arg uint, high bool) uint32 {
	at := argsOffset + 8*uint32(arg)
	littleEndian := binary.NativeEndian.Uint16([]byte{1, 0}) == 1
	if high == littleEndian {
		at += 4
	}
	return at
}
