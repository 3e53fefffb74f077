package cli

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/command/cmdline"
)

const completionAbout = `
Completion prints a script with which a shell completes commands and flags. Put
one of these lines into the shell's start file:

  source <({cli} completion bash)
  source <({cli} completion zsh)     after compinit
  {cli} completion fish | source
`

// A vocabulary collects the words that may follow a command, while that is asked for its help.
// Its methods do nothing on nil.
type vocabulary struct{ steps, flags []string }

func (v *vocabulary) addSteps(names ...string) {
	if v != nil {
		v.steps = append(v.steps, names...)
	}
}

func (v *vocabulary) addFlags(f *flag.FlagSet) {
	if v != nil {
		f.VisitAll(func(f *flag.Flag) { v.flags = append(v.flags, "-"+f.Name) })
	}
}

// completions returns the words that may follow the program's name (""), each command, and each of their steps.
func completions(ctx context.Context) map[string][]string {
	ask := func(c command, args ...string) (v vocabulary) {
		_ = c.run(ctx, append(args, "-h"), console{
			in:    strings.NewReader(""),
			out:   io.Discard,
			err:   io.Discard,
			json:  new(bool),
			words: &v,
		}) // flag.ErrHelp
		return v
	}

	all := map[string][]string{"": namesOf(commands())}
	for _, c := range commands() {
		v := ask(c)
		all[c.name] = append(v.steps, v.flags...)
		for _, step := range v.steps {
			all[c.name+" "+step] = ask(c, step).flags
		}
	}
	return all
}

// A shell has a script with {cli}, {fn} and {cases}, and the format of a case.
type shell struct{ script, match string }

// In the scripts, the longest case that the words before the cursor begin with applies. After a
// flag that may want a value, they leave the word to the shell, which offers files.
var shells = map[string]shell{
	"bash": {`{fn}() {
  local cur=${COMP_WORDS[COMP_CWORD]} list=
  case "${COMP_WORDS[*]:1:COMP_CWORD-1} " in
{cases}  esac
  COMPREPLY=()
  [[ $cur != -* && " ${COMP_WORDS[*]:1:COMP_CWORD-1}" == *" -"* ]] || COMPREPLY=($(compgen -W "$list" -- "$cur"))
}
complete -o default -F {fn} {cli}
`, "    '%s '*) list='%s' ;;\n"},
	"zsh": {`{fn}() {
  local before=${(j: :)words[2,CURRENT-1]} list=
  case "$before " in
{cases}  esac
  [[ $PREFIX != -* && " $before" == *" -"* ]] || compadd -- ${=list} || _files
  [[ $PREFIX == -* || " $before" != *" -"* ]] || _files
}
compdef {fn} {cli}
`, "    '%s '*) list='%s' ;;\n"},
	"fish": {`function {fn}
  set -l before (commandline -opc)
  set -e before[1]
  set -l list
  switch "$before "
{cases}  end
  if not string match -q -- '-*' (commandline -ct); and string match -q -- '* -*' " $before"
    __fish_complete_path (commandline -ct)
  else
    string split -- ' ' $list
  end
end
complete -c {cli} -f -a '({fn})'
`, "    case '%s *'\n      set list '%s'\n"},
}

var notInName = regexp.MustCompile(`[^\w.-]`)

func runCompletion(ctx context.Context, args []string, con console) error {
	f := newFlags("completion", completionAbout, con)
	con.words.addSteps(slices.Sorted(maps.Keys(shells))...)
	if err := f.parse(args, true); err != nil {
		return err
	}
	if f.NArg() > 1 { // such as -h, which must not go on
		if err := f.parse(f.Args()[1:], false); err != nil {
			return err
		}
	}

	sh, ok := shells[f.Arg(0)]
	switch {
	case !ok:
		return cmdline.Usagef("want bash, zsh or fish")
	case notInName.MatchString(con.name):
		return fmt.Errorf("%q is not the name of a program", con.name)
	}

	var cases strings.Builder
	all := completions(ctx)
	for _, before := range slices.Backward(slices.Sorted(maps.Keys(all))) {
		fmt.Fprintf(&cases, sh.match, before, strings.Join(all[before], " "))
	}

	placeholders := strings.NewReplacer("{cli}", con.name, "{fn}", "_"+con.name+"_complete", "{cases}", cases.String())
	_, err := placeholders.WriteString(con.out, sh.script)
	return err
}
