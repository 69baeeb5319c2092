// Package style has the style sheet that muster's page and the HTML reports of load tests share.
package style

import (
	_ "embed"

	"github.com/musterhq/muster/ui/style/uplot"
)

//go:embed page.css
var pageStyle string

// Style returns the style sheet, which includes the rules for plots. It refers to no other file.
func Style() string { return uplot.Style + "\n" + pageStyle }
