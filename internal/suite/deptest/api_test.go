package deptest

import (
	"errors"
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite testdata/api.txt")

// TestAPI makes every change of the exported names show in a diff. The listing includes the internal
// types that exported names expose, because a program can call their methods, or implement them.
func TestAPI(t *testing.T) {
	const listing = "testdata/api.txt"
	root := filepath.Join("..", "..", "..")
	got := readDeclarations(t, root).exported()
	if *update {
		require.NoError(t, os.WriteFile(listing, []byte(strings.Join(got, "\n")+"\n"), 0o644))
	}

	text, err := os.ReadFile(listing)
	require.NoError(t, err)
	want := strings.Fields(string(text))
	for _, name := range got {
		if !slices.Contains(want, name) {
			t.Errorf("%s is new: unexport it, or if another package needs it, run this test with -update", name)
		}
	}
	for _, name := range want {
		if !slices.Contains(got, name) && !leftOutOfDownload(root, name) {
			t.Errorf("%s is gone: run this test with -update. If the manual, an example or a package comment "+
				"of the last release shows it, also give an upgrade step in the changelog", name)
		}
	}
}

// Go promotes the exported fields and methods of an embedded type, even of an unexported one. A type that is defined as
// another also has its fields. Either would hand a part of the engine to a program.
func TestNoPublicTypeExposesItsImplementation(t *testing.T) {
	d := readDeclarations(t, filepath.Join("..", "..", ".."))
	for _, s := range d.symbols {
		if s.public() {
			assert.Empty(t, d.exposed(s, false), "%s.%s: keep its implementation in a named, unexported field", s.pkg, s.name)
		}
	}
}

// exposed returns the exported names that s gets from a type that is not public, other than through an alias. hidden
// says that s is such a type, whose own fields then count.
func (d *declarations) exposed(s symbol, hidden bool) (names []string) {
	if underlying, ok := d.definedAs[s]; ok {
		return d.exposed(underlying, !underlying.public())
	}

	if hidden {
		names = slices.Clone(d.fields[s])
	}
	for _, embedded := range d.embeds[s] {
		if !embedded.public() {
			names = append(names, d.membersOf(embedded)...)
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return !token.IsExported(name) })
}

// leftOutOfDownload reports whether root is a copy in the module cache that lacks the package of a
// listed name. Such a copy has no nested modules, of which .ci/tools is one.
func leftOutOfDownload(root, name string) bool {
	missing := func(dir string) bool {
		_, err := os.Stat(filepath.Join(root, dir))
		return errors.Is(err, fs.ErrNotExist)
	}

	pkg, _, _ := strings.Cut(strings.TrimPrefix(name, path.Base(module)), ".")
	return missing(".ci/tools") && missing(pkg)
}

// A symbol is a name at the top level of a package.
type symbol struct{ pkg, name string }

func (s symbol) public() bool {
	return token.IsExported(s.name) && !slices.Contains(strings.Split(s.pkg, "/"), "internal")
}

// declarations holds what the packages of this repository declare.
type declarations struct {
	symbols  []symbol
	members  map[symbol][]string // a type's fields and methods
	includes map[symbol][]symbol // the types that it embeds, or is an alias of
	uses     map[symbol][]symbol // the types in its signature, and in those of its exported members

	fields    map[symbol][]string // of a struct, with the embedded ones
	embeds    map[symbol][]symbol // the types that a struct embeds
	definedAs map[symbol]symbol   // as in "type A B"
}

func readDeclarations(t *testing.T, root string) *declarations {
	d := &declarations{
		members:  map[symbol][]string{},
		includes: map[symbol][]symbol{},
		uses:     map[symbol][]symbol{},

		fields:    map[symbol][]string{},
		embeds:    map[symbol][]symbol{},
		definedAs: map[symbol]symbol{},
	}
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, _ fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case name == "internal/suite" || name == "internal/bench":
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}

		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.SkipObjectResolution)
		if err == nil && file.Name.Name != "main" {
			d.addFile(path.Join(module, path.Dir(name)), file)
		}
		return err
	}))
	return d
}

func (d *declarations) addFile(pkg string, file *ast.File) {
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.ValueSpec:
			for _, name := range n.Names {
				d.symbols = append(d.symbols, symbol{pkg, name.Name})
				d.addUses(symbol{pkg, name.Name}, name.Name, file, n.Type)
			}
		case *ast.TypeSpec:
			d.addType(pkg, file, n)
		case *ast.FuncDecl:
			if n.Recv == nil {
				d.symbols = append(d.symbols, symbol{pkg, n.Name.Name})
				d.addUses(symbol{pkg, n.Name.Name}, n.Name.Name, file, n.Type)
			} else {
				receiver := resolve(pkg, file, n.Recv.List[0].Type)
				d.members[receiver] = append(d.members[receiver], n.Name.Name)
				d.addUses(receiver, n.Name.Name, file, n.Type)
			}
		}
		return false
	})
}

func (d *declarations) addType(pkg string, file *ast.File, spec *ast.TypeSpec) {
	s := symbol{pkg, spec.Name.Name}
	d.symbols = append(d.symbols, s)
	if spec.Assign.IsValid() {
		d.includes[s] = append(d.includes[s], resolve(pkg, file, spec.Type))
	}

	var fields []*ast.Field
	switch t := spec.Type.(type) {
	case *ast.StructType:
		fields = t.Fields.List
		d.addFields(s, file, fields)
	case *ast.Ident, *ast.SelectorExpr:
		if !spec.Assign.IsValid() {
			d.definedAs[s] = resolve(pkg, file, t)
		}
	case *ast.InterfaceType:
		fields = t.Methods.List
	case *ast.FuncType, *ast.ArrayType, *ast.MapType, *ast.ChanType:
		d.addUses(s, s.name, file, t)
	}
	for _, field := range fields {
		for _, name := range field.Names {
			d.members[s] = append(d.members[s], name.Name)
			d.addUses(s, name.Name, file, field.Type)
		}
		if field.Names == nil {
			embedded := resolve(pkg, file, field.Type)
			d.members[s] = append(d.members[s], embedded.name)
			d.includes[s] = append(d.includes[s], embedded)
		}
	}
}

func (d *declarations) addFields(s symbol, file *ast.File, fields []*ast.Field) {
	for _, field := range fields {
		for _, name := range field.Names {
			d.fields[s] = append(d.fields[s], name.Name)
		}
		if field.Names == nil {
			embedded := resolve(s.pkg, file, field.Type)
			d.fields[s] = append(d.fields[s], embedded.name)
			d.embeds[s] = append(d.embeds[s], embedded)
		}
	}
}

// addUses notes the types in the signature of s, or of its member with the given name.
func (d *declarations) addUses(s symbol, name string, file *ast.File, signature ast.Expr) {
	// These three names serve only Stele's own packages, so what they expose is no API.
	reserved := name == "Internals" || name == "Classify" || name == "ClassifyBatch"
	if signature == nil || reserved || !token.IsExported(name) {
		return
	}

	var visit func(ast.Node) bool
	visit = func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.Field: // the names of parameters are no types
			ast.Inspect(n.Type, visit)
			return false
		case *ast.Ident, *ast.SelectorExpr:
			d.uses[s] = append(d.uses[s], resolve(s.pkg, file, n.(ast.Expr)))
			return false
		}
		return true
	}
	ast.Inspect(signature, visit)
}

// resolve returns the type that e names, or the zero symbol.
func resolve(pkg string, file *ast.File, e ast.Expr) symbol {
	switch e := e.(type) {
	case *ast.Ident:
		return symbol{pkg, e.Name}
	case *ast.StarExpr:
		return resolve(pkg, file, e.X)
	case *ast.IndexExpr:
		return resolve(pkg, file, e.X)
	case *ast.IndexListExpr:
		return resolve(pkg, file, e.X)
	case *ast.SelectorExpr:
		qualifier := e.X.(*ast.Ident).Name
		for _, spec := range file.Imports {
			imported := strings.Trim(spec.Path.Value, `"`)
			if spec.Name == nil && path.Base(imported) == qualifier || spec.Name.String() == qualifier {
				return symbol{imported, e.Sel.Name}
			}
		}
	}
	return symbol{}
}

// exported returns the sorted names that another module can use.
func (d *declarations) exported() (names []string) {
	for _, s := range d.reachable() {
		name := strings.TrimPrefix(s.pkg, path.Dir(module)+"/") + "." + s.name
		names = append(names, name)
		for _, member := range d.membersOf(s) {
			if token.IsExported(member) {
				names = append(names, name+"."+member)
			}
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// reachable returns the public symbols, and the other types that their signatures name.
func (d *declarations) reachable() []symbol {
	declared := map[symbol]bool{}
	listed := map[symbol]bool{} // under its own name, or that of a public alias
	var found []symbol
	for _, s := range d.symbols {
		declared[s] = true
		if s.public() {
			listed[s] = true
			found = append(found, s)
			for _, included := range d.includes[s] {
				listed[included] = true
			}
		}
	}

	for _, s := range slices.Clone(found) {
		for _, used := range d.usesOf(s) {
			if declared[used] && !listed[used] {
				listed[used] = true
				found = append(found, used)
			}
		}
	}
	return found
}

// usesOf includes the uses of the types whose members s has.
func (d *declarations) usesOf(s symbol) []symbol {
	uses := slices.Clone(d.uses[s])
	for _, included := range d.includes[s] {
		uses = append(uses, d.usesOf(included)...)
	}
	return uses
}

// membersOf includes what s gets from types that are not listed under their own names.
func (d *declarations) membersOf(s symbol) []string {
	members := slices.Clone(d.members[s])
	for _, included := range d.includes[s] {
		if !included.public() {
			members = append(members, d.membersOf(included)...)
		}
	}
	return members
}
