package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
)

var legalFile = regexp.MustCompile(`(?i)(^|-)(licen[cs]e|copying|notice)`)

// accepted lists the licenses that muster's dependencies may have. The key is the license's SPDX
// name. The value matches a phrase that identifies the license's text.
var accepted = map[string]*regexp.Regexp{
	"Apache-2.0":   regexp.MustCompile(`Apache License,? Version 2\.0`),
	"MIT":          regexp.MustCompile(`Permission is hereby granted, free of charge, to any person`),
	"BSD-2-Clause": regexp.MustCompile(`provided with the distribution\. THIS SOFTWARE`),
	"BSD-3-Clause": regexp.MustCompile(`be used to endorse or promote products`),
	"0BSD":         regexp.MustCompile(`with or without fee is hereby granted\.`),
	"ISC":          regexp.MustCompile(`with or without fee is hereby granted, provided`),
	"MPL-2.0":      regexp.MustCompile(`(?i)Mozilla Public License,? Version 2\.0`),
}

// writeLicenses writes a table of the modules and their licenses, followed by the license texts. It
// returns an error if a module has none of the accepted licenses, so that a maintainer must review
// that module.
func writeLicenses(out io.Writer, modules io.Reader) error {
	var texts bytes.Buffer
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MODULE\tVERSION\tLICENSE")
	lines := bufio.NewScanner(modules)
	for {
		if !lines.Scan() {
			break
		}
		fields := strings.SplitN(lines.Text(), " ", 3)
		if len(fields) < 3 {
			// "go list" prints an empty line for each package of muster itself or of the standard
			// library.
			continue
		}
		files, err := os.ReadDir(fields[2])
		if err != nil {
			return err
		}
		var names []string
		for _, f := range files {
			if f.IsDir() || !legalFile.MatchString(f.Name()) || filepath.Ext(f.Name()) == ".go" {
				continue
			}
			text, err := os.ReadFile(filepath.Join(fields[2], f.Name()))
			if err != nil {
				return err
			}
			fmt.Fprintf(&texts, "\n\n==== %s: %s ====\n\n%s", fields[0], f.Name(), text)
			for name, phrase := range accepted {
				if phrase.MatchString(strings.Join(strings.Fields(string(text)), " ")) {
					names = append(names, name)
				}
			}
		}
		slices.Sort(names)
		if len(names) == 0 {
			return fmt.Errorf("%s has no accepted license", fields[0])
		}
		fmt.Fprintf(table, "%s\t%s\t%s\n", fields[0], fields[1], strings.Join(slices.Compact(names), ", "))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	_, err := texts.WriteTo(out)
	return err
}
