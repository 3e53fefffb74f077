//go:build integration

package doctest

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// standardMethods implement standard library interfaces and need not be listed.
var standardMethods = []string{"Error", "Unwrap", "Is", "String", "Format", "GoString", "LogValue"}

// The go doc command finds a method only in the package that declares it.
func TestHandlesAreDocumentedInTheRoot(t *testing.T) {
	methods := map[string][]*doc.Func{}
	for _, typ := range rootDoc(t).Types {
		methods[typ.Name] = typ.Methods
	}

	for _, handle := range []string{"Producer", "Reader", "TopicReader", "Consumer", "Queue", "Transactor", "Tx"} {
		require.NotEmpty(t, methods[handle], "stele.%s declares no methods", handle)
		for _, m := range methods[handle] {
			require.NotEmpty(t, m.Doc, "stele.%s.%s has no comment", handle, m.Name)
		}
	}
}

// The go doc command does not follow aliases, so each alias in the root package
// ends its comment with links to its methods.
func TestAliasesListTheirMethods(t *testing.T) {
	pkg, err := newImporter().Import(module)
	require.NoError(t, err)
	link := regexp.MustCompile(`\[[\w.]+\]`)
	checked := 0
	for _, typ := range rootDoc(t).Types {
		alias, ok := pkg.Scope().Lookup(typ.Name).Type().(*types.Alias)
		if !ok {
			continue
		}
		want := methodLinks(alias)
		_, list, _ := strings.Cut(typ.Doc, "Methods:")
		if got := link.FindAllString(list, -1); !slices.Equal(got, want) {
			t.Errorf("the comment of stele.%s must end with: Methods: %s.", typ.Name, strings.Join(want, ", "))
		}
		checked += len(want)
	}
	require.NotZero(t, checked)
}

// Nor does it find the fields of an alias, so the comment of each configuration says where they are.
func TestAliasedConfigsNameTheirDeclaration(t *testing.T) {
	pkg, err := newImporter().Import(module)
	require.NoError(t, err)

	checked := 0
	for _, typ := range rootDoc(t).Types {
		if alias, ok := pkg.Scope().Lookup(typ.Name).Type().(*types.Alias); ok && strings.HasSuffix(typ.Name, "Config") {
			declared := types.TypeString(types.Unalias(alias), (*types.Package).Name)
			require.Contains(t, strings.Join(strings.Fields(typ.Doc), " "), "declared in ["+declared+"]", typ.Name)
			checked++
		}
	}
	require.NotZero(t, checked)
}

// methodLinks returns doc links to the exported methods of an alias, sorted by name. It leaves out Internals, which
// is not for users.
func methodLinks(alias *types.Alias) (links []string) {
	named, ok := types.Unalias(alias).(*types.Named)
	if !ok {
		return nil
	}
	var receiver types.Type = named
	if !types.IsInterface(named) {
		receiver = types.NewPointer(named)
	}
	for method := range types.NewMethodSet(receiver).Methods() {
		if m := method.Obj(); m.Exported() && m.Name() != "Internals" && !slices.Contains(standardMethods, m.Name()) {
			// A promoted method is documented on the type that declares it.
			owner := types.TypeString(m.(*types.Func).Signature().Recv().Type(), (*types.Package).Name)
			links = append(links, "["+strings.TrimPrefix(owner, "*")+"."+m.Name()+"]")
		}
	}
	return links
}

func rootDoc(t *testing.T) *doc.Package {
	t.Helper()
	names, err := fs.Glob(repo, "*.go")
	require.NoError(t, err)
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		file, err := parser.ParseFile(fset, name, read(t, name), parser.ParseComments)
		require.NoError(t, err)
		files = append(files, file)
	}
	pkg, err := doc.NewFromFiles(fset, files, module)
	require.NoError(t, err)
	return pkg
}
