package deptest

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The online documentation shows an Example as a whole program only if the Example's own file
// declares all of its helpers. Otherwise, the reader sees calls to functions that are not shown.
func TestExamplesAreWholePrograms(t *testing.T) {
	checked := 0
	eachFile(t, []string{".go"}, func(name, text string) {
		dir := path.Dir(name)
		_, core := allowed[dir]
		if (dir != "." && !core) || !strings.Contains(text, "\nfunc Example") {
			return
		}

		// If a file has one Example and no test, go/doc takes the whole file without checking its names.
		text += "\nfunc Test() {}\n"
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.ParseComments)
		require.NoError(t, err)

		for _, example := range doc.Examples(file) {
			checked++
			if assert.NotNil(t, example.Play, "%s: Example%s uses a name that another file declares", name, example.Name) {
				assert.Empty(t, internalImports(example.Play), "%s: a user cannot build Example%s", name, example.Name)
			}
		}
	})
	require.NotZero(t, checked)
}

// internalImports searches the declarations, because go/doc leaves a program's Imports empty.
func internalImports(program *ast.File) (paths []string) {
	for node := range ast.Preorder(program) {
		if spec, ok := node.(*ast.ImportSpec); ok && strings.Contains(spec.Path.Value, "/internal/") {
			paths = append(paths, spec.Path.Value)
		}
	}
	return paths
}
