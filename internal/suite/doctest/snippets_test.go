//go:build integration

package doctest

import (
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// imports maps the package names that a fragment may use to their paths.
var imports = map[string]string{
	"context": "context", "errors": "errors", "fmt": "fmt", "http": "net/http", "log": "log", "net": "net", "os": "os",
	"slices": "slices", "slog": "log/slog", "synctest": "testing/synctest", "testing": "testing", "time": "time",
	"io": "io", "strconv": "strconv", "strings": "strings", "tls": "crypto/tls", "json": "encoding/json", "sync": "sync",

	"kv":         module + "/topic/kv",
	"lease":      module + "/topic/lease",
	"mirror":     module + "/topic/mirror",
	"queue":      module + "/topic/queue",
	"schedule":   module + "/topic/schedule",
	"service":    module + "/topic/service",
	"state":      module + "/topic/state",
	"admin":      module + "/topic/admin",
	"archive":    module + "/topic/archive",
	"auth":       module + "/topic/auth",
	"backup":     module + "/topic/backup",
	"kafka":      module + "/topic/kafka",
	"prometheus": "github.com/prometheus/client_golang/prometheus",
	"statuspage": module + "/topic/statuspage",
	"stele":      module,
	"topictest":  module + "/topic/topictest",

	"httptransport": module + "/transport/httptransport",
}

// variables are in scope in every fragment.
const variables = `
var (
	ctx      context.Context
	cfg      stele.Config
	node     *stele.Node
	producer *stele.Producer
	reader   *stele.Reader
	dir      string
	t        *testing.T
)
`

var (
	packageClause = regexp.MustCompile(`(?m)^package \w+$`)
	funcDecl      = regexp.MustCompile(`(?m)^func `)
	// excerptOf precedes a block that is copied from a file. Code of nested modules
	// is checked in this way, because this module cannot import it.
	excerptOf = regexp.MustCompile(`<!-- from (\S+) -->\n$`)
)

func unindent(code string) string { return strings.ReplaceAll(code, "\t", "") }

// A snippet is a Go code block: a whole file, or a fragment of one.
type snippet struct {
	page string
	line int
	code string
}

func (s snippet) whole() bool { return packageClause.MatchString(s.code) }

// source returns the snippet as a Go file whose positions refer to the page.
func (s snippet) source() string {
	code := fmt.Sprintf("//line %s:%d\n%s", s.page, s.line, s.code)
	if s.whole() {
		return code
	}
	if !funcDecl.MatchString(s.code) {
		code = "func _() (_ error) {\n" + code + "return\n}\n"
	}
	code += variables
	header := "package snippet\n"
	for name, path := range imports {
		if strings.Contains(code, name+".") {
			header += fmt.Sprintf("import %q\n", path)
		}
	}
	return header + code
}

// check type-checks the snippet. A fragment may leave variables and imports unused.
func (s snippet) check(imp types.Importer) error {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "", s.source(), 0)
	if err != nil {
		return err
	}
	var errs []error
	config := types.Config{Importer: imp, Error: func(err error) {
		if s.whole() || !strings.Contains(err.Error(), "and not used") {
			errs = append(errs, err)
		}
	}}
	_, _ = config.Check("snippet", fset, []*ast.File{file}, nil) // errors go to config.Error
	return errors.Join(errs...)
}

// newImporter returns an importer that reads compiled packages from the build cache.
func newImporter() types.Importer {
	exports := map[string]string{}
	return importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) {
		if exports[path] == "" {
			var stderr strings.Builder
			cmd := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", path)
			if len(exports) == 0 { // each run loads all dependencies again, so ask for the usual ones at once
				cmd.Args = append(cmd.Args, "github.com/stelelog/stele/topic/...")
			}
			cmd.Stderr = &stderr
			out, err := cmd.Output()
			if err != nil {
				return nil, fmt.Errorf("go list: %w: %s", err, &stderr)
			}
			for line := range strings.Lines(string(out)) {
				name, file, _ := strings.Cut(strings.TrimSpace(line), " ")
				exports[name] = file
			}
		}
		return os.Open(exports[path])
	})
}

func TestSnippets(t *testing.T) {
	imp := newImporter()
	_, err := imp.Import(module) // also locates most other imports
	require.NoError(t, err)

	checked := 0
	for _, page := range pages(t) {
		text := read(t, page)
		for _, m := range codeBlock.FindAllStringSubmatchIndex(text, -1) {
			if language := text[m[2]:m[3]]; language != "go" {
				continue
			}
			if source := excerptOf.FindStringSubmatch(text[:m[0]]); source != nil {
				require.Contains(t, unindent(read(t, source[1])), unindent(text[m[4]:m[5]]), "%s quotes %s", page, source[1])
				continue
			}
			s := snippet{page: page, line: 1 + strings.Count(text[:m[4]], "\n"), code: text[m[4]:m[5]]}
			if err := s.check(imp); err != nil {
				t.Error(err)
			}
			checked++
		}
	}
	require.NotZero(t, checked)

	for _, invalid := range []string{
		"node.Missing()\n",
		"node.Close()\n",
		"func f() int { return dir }\n",
		"package main\nimport \"os\"\n",
	} {
		require.ErrorContains(t, snippet{"page.md", 1, invalid}.check(imp), "page.md:", invalid)
	}
}
