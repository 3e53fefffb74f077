package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// selector is the environment variable that turns one change on.
const selector = "STELE_MUTANT"

// A tree holds the source files of the packages that have been searched.
type tree struct {
	root     string
	packages map[string][]*source
}

type source struct {
	path, text string
	words      []word
	syntax     *ast.File // parsed on first match; positions are offsets plus one
}

// A word is a token and its offset.
type word struct {
	text string
	at   int
}

// A splice replaces text[from:to].
type splice struct {
	from, to int
	with     string
}

// A change is what one mutant does to one function.
type change struct {
	file    *source
	fn      *ast.FuncDecl
	splices []splice
}

// tokenize returns the tokens of code, without comments, semicolons and the commas
// that only precede a line break.
func tokenize(code string) (words []word) {
	var s scanner.Scanner
	file := token.NewFileSet().AddFile("", -1, len(code))
	s.Init(file, []byte(code), nil, 0)
	for {
		pos, tok, lit := s.Scan()
		switch {
		case tok == token.EOF:
			return words
		case tok == token.SEMICOLON:
			continue
		case (tok == token.RPAREN || tok == token.RBRACE) && len(words) > 0 && words[len(words)-1].text == ",":
			words = words[:len(words)-1]
		}
		words = append(words, word{cmp.Or(lit, tok.String()), file.Offset(pos)})
	}
}

func (t *tree) files(pkg string) ([]*source, error) {
	if files, ok := t.packages[pkg]; ok {
		return files, nil
	}
	dir, err := filepath.Abs(filepath.Join(t.root, pkg))
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var files []*source
	for _, e := range entries {
		if name := e.Name(); strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go") {
			path := filepath.Join(dir, name)
			text, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			files = append(files, &source{path: path, text: string(text), words: tokenize(string(text))})
		}
	}
	if t.packages == nil {
		t.packages = map[string][]*source{}
	}
	t.packages[pkg] = files
	return files, nil
}

// locate finds the code that m changes.
func (t *tree) locate(m *mutant) (changes []change, err error) {
	files, err := t.files(m.pkg)
	if err != nil {
		return nil, err
	}
	for _, e := range m.edits {
		file, s, err := findOnce(files, e)
		if err != nil {
			return nil, fmt.Errorf("%#q in %s: %w", e.find, m.pkg, err)
		}
		fn, err := file.enclosing(s)
		if err != nil {
			return nil, fmt.Errorf("%#q in %s: %w", e.find, m.pkg, err)
		}
		if i := slices.IndexFunc(changes, func(c change) bool { return c.fn == fn }); i >= 0 {
			changes[i].splices = append(changes[i].splices, s)
		} else {
			changes = append(changes, change{file, fn, []splice{s}})
		}
	}
	return changes, nil
}

func findOnce(files []*source, e edit) (file *source, s splice, err error) {
	want := tokenize(e.find)
	if len(want) == 0 {
		return nil, s, errors.New("contains no code")
	}
	if slices.ContainsFunc(want, func(w word) bool { return w.text[0] == '"' && strings.Contains(w.text, " ") }) {
		return nil, s, errors.New("quotes a message")
	}
	n := 0
	for _, f := range files {
		for i := range len(f.words) - len(want) + 1 {
			if got := f.words[i : i+len(want)]; slices.EqualFunc(got, want, func(a, b word) bool { return a.text == b.text }) {
				last := got[len(got)-1]
				n++
				file = f
				s = splice{got[0].at, last.at + len(last.text), e.with}
			}
		}
	}
	if n != 1 {
		return nil, s, fmt.Errorf("occurs %d times, want 1", n)
	}
	return file, s, nil
}

func offset(p token.Pos) int { return int(p) - 1 }

func (f *source) enclosing(s splice) (_ *ast.FuncDecl, err error) {
	if f.syntax == nil {
		if f.syntax, err = parser.ParseFile(token.NewFileSet(), f.path, f.text, parser.SkipObjectResolution); err != nil {
			return nil, err
		}
	}
	for _, d := range f.syntax.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil && offset(fn.Body.Lbrace) < s.from && s.to <= offset(fn.Body.Rbrace) {
			return fn, nil
		}
	}
	return nil, errors.New("is not inside a function")
}

// apply returns text[from:to] with the splices made.
func apply(text string, from, to int, splices []splice) string {
	slices.SortStableFunc(splices, func(a, b splice) int { return cmp.Compare(a.from, b.from) })
	var b strings.Builder
	for _, s := range splices {
		b.WriteString(text[from:s.from] + s.with)
		from = s.to
	}
	return b.String() + text[from:to]
}

// edits returns the edits of c.file that declare the changed function under the
// given name, and make the original call it when m is selected.
func (c change) edits(m *mutant, name string) []splice {
	fn := c.fn
	text := c.file.text
	rename := splice{offset(fn.Name.Pos()), offset(fn.Name.End()), name}
	// The line directive makes the compiler's errors name the entry.
	decl := fmt.Sprintf("\n//line %s\n%s\n", m.pos, apply(text, offset(fn.Pos()), offset(fn.End()), append(c.splices, rename)))

	// The call has to name the receiver and every parameter.
	var edits []splice
	arguments := func(fields *ast.FieldList, prefix string) string {
		var args []string
		for _, field := range fields.List {
			if field.Names == nil {
				args = append(args, fmt.Sprint(prefix, len(args)))
				edits = append(edits, splice{offset(field.Pos()), offset(field.Pos()), args[len(args)-1] + " "})
			}
			for _, id := range field.Names {
				arg := id.Name
				if arg == "_" {
					arg = fmt.Sprint(prefix, len(args))
					edits = append(edits, splice{offset(id.Pos()), offset(id.End()), arg})
				}
				args = append(args, arg)
			}
			if _, ok := field.Type.(*ast.Ellipsis); ok {
				args[len(args)-1] += "..."
			}
		}
		return strings.Join(args, ", ")
	}
	call := name
	if fn.Recv != nil {
		call = arguments(fn.Recv, "mutantRecv") + "." + call
	}
	if fn.Type.TypeParams != nil {
		call += "[" + arguments(fn.Type.TypeParams, "mutantType") + "]"
	}
	call += "(" + arguments(fn.Type.Params, "mutantArg") + ")"
	if fn.Type.Results == nil {
		call += "; return"
	} else {
		call = "return " + call
	}
	start := offset(fn.Body.Lbrace) + 1
	return append(edits,
		splice{start, start, fmt.Sprintf(" if selectedMutant == %q { %s };", m.name, call)},
		splice{len(text), len(text), decl})
}

// writeOverlay writes the changed files to dir, and returns the file to pass to -overlay.
func writeOverlay(root, dir string, list []*mutant) (string, error) {
	t := &tree{root: root}
	edits := map[*source][]splice{}
	var failures []error
	for _, m := range list {
		changes, err := t.locate(m)
		if err != nil {
			failures = append(failures, fmt.Errorf("%s: %s: %w", m.pos, m.name, err))
		}
		for _, c := range changes {
			// The name does not depend on other entries, which keeps the build cache valid.
			name := fmt.Sprintf("mutant%08x_%s", crc32.ChecksumIEEE([]byte(m.name)), c.fn.Name)
			for _, s := range c.edits(m, name) {
				if !slices.Contains(edits[c.file], s) { // a parameter is named only once
					edits[c.file] = append(edits[c.file], s)
				}
			}
		}
	}
	if failures != nil {
		return "", errors.Join(failures...)
	}

	contents := map[string]string{}
	for f, splices := range edits {
		contents[f.path] = apply(f.text, 0, len(f.text), splices)
		contents[filepath.Join(filepath.Dir(f.path), "selected_mutant.go")] = fmt.Sprintf(
			"package %s\n\nimport \"os\"\n\nvar selectedMutant = os.Getenv(%q)\n", f.syntax.Name, selector)
	}
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for path, text := range contents {
		overlay.Replace[path] = filepath.Join(dir, fmt.Sprint(len(overlay.Replace), ".go"))
		if err := os.WriteFile(overlay.Replace[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	data, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, data, 0o600)
}
