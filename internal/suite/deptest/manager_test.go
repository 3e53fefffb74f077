package deptest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNothingEmbedsManager(t *testing.T) {
	root, fset := filepath.Join("..", "..", ".."), token.NewFileSet()
	for _, file := range append(sources(t, root, ""), sources(t, root, "topic")...) {
		parsed, err := parser.ParseFile(fset, file, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for n := range ast.Preorder(parsed) {
			s, ok := n.(*ast.StructType)
			if !ok {
				continue
			}
			for _, f := range s.Fields.List {
				name := strings.TrimPrefix(types.ExprString(f.Type), "*")
				if len(f.Names) == 0 && (name == "Manager" || name == "topic.Manager") {
					t.Errorf("%v embeds Manager: use local.Env, an interface or a named field", fset.Position(f.Pos()))
				}
			}
		}
	}
}
