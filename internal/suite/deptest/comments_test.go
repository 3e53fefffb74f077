package deptest

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	// citation matches a name with its qualifiers, such as raftlog.Config.Tick.
	citation = regexp.MustCompile(`\w+(\.\w+)*`)
	// mixedCaps matches names that cannot be ordinary words, such as ErrUnknown.
	mixedCaps = regexp.MustCompile(`^[A-Z][a-z]+[A-Z][a-z]`)
)

// exemptNames belong to other software, or start with a field that is named like another type.
var exemptNames = strings.Fields(`
	AddRaftVoter BeginQuorumEpoch DescribeQuorum EndQuorumEpoch FetchSnapshot InitProducerId RemoveRaftVoter UpdateRaftVoter
	DescribeAcls DescribeUserScramCredentials SaslAuthenticate SaslHandshake CreateTime LogAppendTime PurgeTopicsFromClient
	DevTools FormatNewest GracefulStop JavaScript MaxConnectionAge MaxConnectionAgeGrace MurmurHash2 OpenTelemetry StatefulSet
	ThreeDotsLabs WebSocket WebSockets
	recurring.NAME valkeyrie.NewStore
	Machine.Index State.Index State.Log.LastIndex`)

// TestCommentsCiteExistingNames checks the comments outside tests and test suites.
func TestCommentsCiteExistingNames(t *testing.T) {
	const root = "../../.."
	index := newNameIndex(readDeclarations(t, root))
	comments := map[token.Position]string{}

	tree := os.DirFS(root)
	require.NoError(t, fs.WalkDir(tree, ".", func(name string, _ fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case name == "internal/suite" || name == "internal/bench":
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}

		source, err := fs.ReadFile(tree, name)
		file := token.NewFileSet().AddFile(name, -1, len(source))
		var s scanner.Scanner
		s.Init(file, source, nil, scanner.ScanComments)
		previous := ""
		for pos, kind, text := s.Scan(); kind != token.EOF; pos, kind, text = s.Scan() {
			switch kind {
			case token.COMMENT:
				comments[file.Position(pos)] = text
			case token.IDENT:
				index.used[text] = true
				if source[file.Offset(pos)-1] == '.' {
					index.used[previous+"."+text] = true
				}
				previous = text
			}
		}
		return err
	}))

	for _, wrong := range []string{"raftlog.ErrUnknown", "raftlog.Config.Dialer", "Node.Tick", "ErrNoSuchName"} {
		require.False(t, index.has(wrong), wrong)
	}
	for at, text := range comments {
		for _, name := range citation.FindAllString(text, -1) {
			if !index.has(name) && !slices.Contains(exemptNames, name) {
				t.Errorf("%v cites %s, which does not exist: correct it, or add it to exemptNames", at, name)
			}
		}
	}
}

// nameIndex holds the names that a comment may cite.
type nameIndex struct {
	used     map[string]bool     // all identifiers, and all selectors such as "State.Index"
	members  map[string]bool     // all fields and methods
	declared map[string][]string // the names within each "pkg", "Type" and "pkg.Type"
	public   map[string]bool     // the names of public packages
}

func newNameIndex(d *declarations) *nameIndex {
	x := &nameIndex{
		used:     map[string]bool{},
		members:  map[string]bool{},
		declared: map[string][]string{},
		public:   map[string]bool{},
	}
	for _, s := range d.symbols {
		pkg := path.Base(s.pkg)
		x.public[pkg] = x.public[pkg] || s.public()
		x.declared[pkg] = append(x.declared[pkg], s.name)

		for _, member := range d.allMembersOf(s) {
			x.members[member] = true
			if token.IsExported(s.name) {
				x.declared[s.name] = append(x.declared[s.name], member)
			}
			x.declared[pkg+"."+s.name] = append(x.declared[pkg+"."+s.name], member)
		}
	}
	return x
}

// allMembersOf includes what s gets from the types that it embeds or is an alias of.
func (d *declarations) allMembersOf(s symbol) []string {
	members := slices.Clone(d.members[s])
	for _, included := range d.includes[s] {
		members = append(members, d.allMembersOf(included)...)
	}
	return members
}

// has reports false if name looks like an exported name of this repository, and is none.
func (x *nameIndex) has(name string) bool {
	parts := strings.Split(name, ".")
	if len(parts) == 1 {
		isTest := strings.HasPrefix(name, "Test")
		return x.used[name] || x.used[strings.TrimSuffix(name, "s")] || isTest || !mixedCaps.MatchString(name)
	}

	// Variables often have the name of an internal package, as in producer.Produce.
	if !token.IsExported(parts[0]) && !x.public[parts[0]] && x.members[parts[1]] {
		return true
	}

	for i := 1; i < len(parts) && token.IsExported(parts[i]); i++ {
		within, ours := x.declared[strings.Join(parts[:i], ".")]
		selected := x.used[parts[i-1]+"."+parts[i]] // a field may have the name of another type
		if ours && !selected && !slices.Contains(within, parts[i]) {
			return false
		}
	}
	return true
}
