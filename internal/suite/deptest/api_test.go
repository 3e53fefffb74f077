package deptest

import (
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

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite testdata/api.txt")

// TestAPI makes every new exported name show in a diff. .ci/compat checks the signatures.
func TestAPI(t *testing.T) {
	const listing = "testdata/api.txt"
	got := readDeclarations(t, filepath.Join("..", "..", "..")).exported()
	if *update {
		require.NoError(t, os.WriteFile(listing, []byte(strings.Join(got, "\n")+"\n"), 0o644))
	}

	text, err := os.ReadFile(listing)
	require.NoError(t, err)
	want := strings.Fields(string(text))
	for _, name := range got {
		if !slices.Contains(want, name) {
			t.Errorf("%s is new, and would stay for ever: unexport it, or if users need it, run this test with -update", name)
		}
	}
	for _, name := range want {
		if !slices.Contains(got, name) {
			t.Errorf("%s is gone: restore it, or if no release has it, run this test with -update", name)
		}
	}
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
}

func readDeclarations(t *testing.T, root string) *declarations {
	d := &declarations{
		members:  map[symbol][]string{},
		includes: map[symbol][]symbol{},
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
			}
		case *ast.TypeSpec:
			d.addType(pkg, file, n)
		case *ast.FuncDecl:
			if n.Recv == nil {
				d.symbols = append(d.symbols, symbol{pkg, n.Name.Name})
			} else {
				receiver := resolve(pkg, file, n.Recv.List[0].Type)
				d.members[receiver] = append(d.members[receiver], n.Name.Name)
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
	case *ast.InterfaceType:
		fields = t.Methods.List
	}
	for _, field := range fields {
		for _, name := range field.Names {
			d.members[s] = append(d.members[s], name.Name)
		}
		if field.Names == nil {
			embedded := resolve(pkg, file, field.Type)
			d.members[s] = append(d.members[s], embedded.name)
			d.includes[s] = append(d.includes[s], embedded)
		}
	}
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
			if path.Base(imported) == qualifier || spec.Name.String() == qualifier {
				return symbol{imported, e.Sel.Name}
			}
		}
	}
	return symbol{}
}

// exported returns the sorted names that another module can use.
func (d *declarations) exported() (names []string) {
	for _, s := range d.symbols {
		if !s.public() {
			continue
		}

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
